# Picks the tier. A tag is a release, whose parts are separate jobs, because a runner has 14 GB of disk and six hours.
name: CI

on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    if: github.ref_type != 'tag'
    uses: ./.github/workflows/run.yml
    with:
      # Pull requests and main get the default tier.
      tier: ${{ github.event_name == 'push' && github.ref_name != 'main' && 'smoke' || '' }}

  build:
    if: github.ref_type == 'tag'
    uses: ./.github/workflows/run.yml
    with: {tier: release, part: build}

  parts:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      # A hosted runner cannot boot the kubeadm lab.
      - id: list
        run: echo "names=$(.ci/run --parts | grep -v ^lab- | jq --raw-input --null-input --compact-output '[inputs] - ["build"]')" >>"$GITHUB_OUTPUT"

  release:
    needs: [build, parts]
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    uses: ./.github/workflows/run.yml
    with:
      tier: release
      part: ${{ matrix.part }}

  attest:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: release-*
          path: files
      - uses: actions/attest@59d89421af93a897026c735860bf21b6eb4f7b26 # v4.1.0
        with:
          subject-path: files/**/*
