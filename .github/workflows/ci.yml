# The first tier runs on every push. The second tier, and the oldest supported Rust, run every night.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      TIER: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 'test-ci' || 'test-all' }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # scripts/lint-scripts compares with a release
      - uses: mamba-org/setup-micromamba@v2
      # A fixed version, because each new Clippy adds warnings.
      - run: rustup toolchain install 1.95 --profile default && rustup default 1.95
      - run: .ci/run "$TIER"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failing-seeds
          path: |
            artifacts
            target/artifacts

  oldest-rust:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.88 --profile minimal && rustup default 1.88
      - run: make demo test
