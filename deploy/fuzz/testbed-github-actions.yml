# A nightly campaign for a project that uses eraft-testbed in its test `sim`. Copy this file to .github/workflows/fuzz.yml.
name: fuzz
on:
  schedule: [{ cron: "17 1 * * *" }]
  workflow_dispatch:
jobs:
  seeds:
    runs-on: ubuntu-latest
    outputs: { first: "${{ steps.day.outputs.first }}" }
    steps:
      # Each day since the Unix epoch has its own range of a million seeds.
      - id: day
        run: |
          day=$(( $(date -u +%s) / 86400 ))
          echo "first=$((day * 1000000))" >>"$GITHUB_OUTPUT"
  shard:
    needs: seeds
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix: { part: [1, 2, 3, 4, 5, 6, 7, 8] }
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100
      - run: >-
          cargo test --release --test sim -- fuzz --seeds ${{ needs.seeds.outputs.first }}.. --seconds 1800
          --shard ${{ matrix.part }}/8 --keep-going --github --out part-${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        if: always()
        with: { name: "part-${{ matrix.part }}", path: "part-${{ matrix.part }}" }
  merge:
    needs: shard
    if: always()
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100
      - uses: actions/download-artifact@v8
      - run: cargo test --test sim -- merge part-* --junit fuzz.xml
      - uses: actions/upload-artifact@v7
        if: always()
        with: { name: report, path: fuzz.xml }
