# The first tier runs on every push, with a job for each part. The second tier, new seeds, advisories and other platforms are
# checked every night.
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
    name: ${{ matrix.part || 'both tiers' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # The second tier needs the builds of all parts, so it is one job without a part.
        part: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["lint", "store", "simulator", "testbed", "checker", "etcd"]' || '[""]') }}
    env:
      PART: ${{ matrix.part }}
      TIER: ${{ matrix.part && 'test-ci' || 'test-all' }}
      ERAFT_CI_CACHE: "" # rust-cache keeps the dependencies instead
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # scripts/lint-scripts and scripts/release/build-release need earlier releases
      - uses: mamba-org/setup-micromamba@v3
      # The oldest supported Rust. The version is fixed, because each new Clippy adds warnings.
      - run: rustup toolchain install 1.100 --profile default && rustup default 1.100
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.part || 'all' }}
      - run: .ci/run "$TIER"
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failing-seeds-${{ matrix.part || 'all' }}
          path: |
            artifacts
            target/artifacts

  new-seeds:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal --component llvm-tools && rustup default 1.100
      - run: sim=$(scripts/build-sim-pgo) && echo "FAST_SIM=$sim" >>"$GITHUB_ENV"
      - name: Check that `cargo sim` replays the runs of this build
        run: cargo sim --version && scripts/bench/sim-builds target/sim/sim/eraft-sim "$FAST_SIM"
      - name: Fuzz new seeds
        # Each run of the workflow has its own range of a million seeds.
        run: |
          "$FAST_SIM" fuzz --seeds "$((GITHUB_RUN_NUMBER * 1000000)).." --seconds 1800 --keep-going --github
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: failing-seeds-new, path: artifacts }

  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: micromamba create -q -y -p "$RUNNER_TEMP/deny" -c conda-forge cargo-deny
      - run: PATH=$RUNNER_TEMP/deny/bin:$PATH cargo deny --locked check advisories

  other-platforms:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal --target aarch64-unknown-linux-gnu,aarch64-apple-darwin && rustup default 1.100
      - run: sudo apt-get update && sudo apt-get install -y qemu-user g++-aarch64-linux-gnu
      - run: make cross-check
