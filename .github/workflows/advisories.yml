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
      - uses: actions/checkout@v4
      # The same source of cargo-deny as in .ci/stages.sh.
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the toolchain and cargo-deny
        run: |
          rustup toolchain install
          micromamba create --quiet --yes --prefix "$RUNNER_TEMP/cargo-deny" --channel conda-forge cargo-deny
          echo "$RUNNER_TEMP/cargo-deny/bin" >>"$GITHUB_PATH"
      - run: cargo deny --locked check advisories
