# .ci/run does all the work. This file only picks its tier.
name: CI

on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      # A tag is a release. Pull requests and main get the default tier, and other branches the smoke tier.
      TIER: ${{ github.ref_type == 'tag' && 'release' || (github.event_name == 'push' && github.ref_name != 'main' && 'smoke' || '') }}
      # A hosted runner's container has no CPU controller, and may have no IPv6. It also lacks the cgroup v1 of the lab.
      # The summary names each stage that is skipped for that, and docs/internals/releasing.md says where to run them.
      QUORATE_MAY_LACK: cgroup ipv6
    # The tests compare with Debian's etcd 3.5, and create namespaces, loop devices and cgroups.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go.mod
          cache-dependency-path: tests/**/go.sum
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -q && apt-get install -q -y python3-venv
      - uses: Swatinem/rust-cache@v2
        with:
          # The smoke tier builds less.
          shared-key: ${{ env.TIER == 'smoke' && 'smoke' || 'full' }}
          # A tag can read main's cache, but no other run could read the tag's.
          save-if: ${{ github.ref_type != 'tag' }}
          cache-on-failure: true
      - run: .ci/run ${TIER:+"$TIER"}
      - uses: actions/upload-artifact@v4
        if: github.ref_type == 'tag'
        with:
          name: release
          path: target/artifacts*
