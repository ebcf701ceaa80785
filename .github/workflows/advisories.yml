# Checks the Rust dependencies against the RustSec database. This is not a stage of .ci/run, because it needs that
# database, and its result can change without a commit.
name: Advisories

on:
  push:
  pull_request:
  schedule:
    - cron: "23 5 * * *"

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
      # The same source of cargo-deny as in .ci/stages.sh.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      - name: Install the toolchain and cargo-deny
        run: |
          rustup toolchain install
          micromamba create --quiet --yes --prefix "$RUNNER_TEMP/cargo-deny" --channel conda-forge cargo-deny
          echo "$RUNNER_TEMP/cargo-deny/bin" >>"$GITHUB_PATH"
      - run: cargo deny --locked check advisories
