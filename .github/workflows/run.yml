# One job that calls .ci/run, which does all the work.
name: Run

on:
  workflow_call:
    inputs:
      tier:
        description: The tier of .ci/run; empty is the default tier.
        type: string
        default: ""
      part:
        description: The part of a release. All but `build` test the files that `build` has uploaded.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    env:
      TIER: ${{ inputs.tier }}
      PART: ${{ inputs.part }}
      # A hosted runner's container has no CPU controller, and may have no IPv6. It also lacks the cgroup v1 of the lab.
      # The summary names each stage that is skipped for that, and docs/internals/releasing.md says where to run them.
      QUORATE_MAY_LACK: cgroup ipv6
    # The tests compare with Debian's etcd 3.5, and create namespaces, loop devices and cgroups.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          fetch-depth: 0
      - uses: actions/setup-go@4a3601121dd01d1626a1e23e37211e3254c1c06c # v6.4.0
        with:
          go-version-file: tests/go.mod
          cache-dependency-path: tests/**/go.sum
      - uses: actions/setup-node@48b55a011bda9f5d6aeb4c2d9c7362e8dae4041e # v6.4.0
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -q
          # Debian's are too old. Its GCC stays: conda-forge's adds an RPATH, with which a static binary crashes.
          micromamba create --quiet --yes --prefix /opt/tools --channel conda-forge "python=$(cat .python-version)" openjdk=25
          ln -s /opt/tools/bin/python3 /usr/local/bin/
          echo /opt/tools/lib/jvm/bin >>"$GITHUB_PATH"
      # No other run could read a tag's cache, and the shipped files should not come from one.
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        if: inputs.part == ''
        with:
          shared-key: ${{ inputs.tier || 'default' }}
          cache-on-failure: true
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        if: inputs.part != '' && inputs.part != 'build'
        with:
          name: build
          path: target
      - name: Run
        run: |
          if [ -e target/build.tar ]; then tar --extract --file target/build.tar && rm target/build.tar; fi
          .ci/run ${TIER:+"$TIER"} ${PART:+--part "$PART"}
          # An artifact keeps no file modes.
          if [ "$PART" = build ]; then tar --create --file target/build.tar target/artifacts target/ci/release; fi
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        if: inputs.part == 'build'
        with:
          name: build
          path: target/build.tar
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        if: inputs.part == 'build' || inputs.part == 'arm64'
        with:
          name: release-${{ inputs.part }}
          path: ${{ inputs.part == 'build' && 'target/artifacts' || 'target/artifacts-*' }}
