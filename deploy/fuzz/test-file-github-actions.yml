# A nightly campaign of a test file. Copy this file to .github/workflows/fuzz.yml, check the values under `env`, and set the
# repository variable ERAFT_URL to the Git URL from which you install eraft-testbed.
name: fuzz
on:
  schedule: [{ cron: "17 1 * * *" }]
  workflow_dispatch:
permissions:
  contents: read
env:
  TEST: test.toml
  # The Ubuntu packages of the programs that the test runs.
  PACKAGES: ""
  # The seconds for each part.
  TIME_LIMIT: "1800"
jobs:
  # All parts get the same binary, because `merge` refuses different versions.
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: dtolnay/rust-toolchain@1.100
      - env:
          ERAFT_URL: ${{ vars.ERAFT_URL }}
        run: cargo install --locked --git "${ERAFT_URL:?set this repository variable}" eraft-testbed --features programs --root .
      - uses: actions/upload-artifact@v7
        with: { name: eraft-testbed, path: bin/eraft-testbed }
  part:
    needs: build
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix: { part: [1, 2, 3, 4] }
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { name: eraft-testbed, path: "${{ runner.temp }}" }
      - run: sudo install "$RUNNER_TEMP/eraft-testbed" /usr/local/bin
      - if: env.PACKAGES != ''
        run: sudo apt-get update && echo "$PACKAGES" | xargs sudo apt-get install -y
      - uses: actions/cache/restore@v6
        with:
          path: testbed-corpus
          key: corpus-${{ matrix.part }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: corpus-${{ matrix.part }}-
      - env:
          PART: ${{ matrix.part }}
          PARTS: ${{ strategy.job-total }}
        run: |
          # Each run of the workflow has its own range of a million seeds.
          first=$((GITHUB_RUN_NUMBER * 1000000))
          eraft-testbed fuzz "$TEST" --seeds "$first..$((first + 1000000))" --seconds "$TIME_LIMIT" --shard "$PART/$PARTS" \
            --keep-going --corpus testbed-corpus --github --out "parts/part-$PART"
      - uses: actions/cache/save@v6
        if: always()
        with:
          path: testbed-corpus
          key: corpus-${{ matrix.part }}-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v7
        if: always()
        with: { name: "part-${{ matrix.part }}", path: parts, overwrite: true }
  merge:
    needs: part
    if: always()
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v8
        with: { name: eraft-testbed, path: "${{ runner.temp }}" }
      - run: sudo install "$RUNNER_TEMP/eraft-testbed" /usr/local/bin
      - uses: actions/download-artifact@v8
        with: { pattern: "part-*", path: parts, merge-multiple: true }
      - run: |
          mkdir report
          eraft-testbed merge report parts/part-* --junit report/fuzz.xml
      - uses: actions/upload-artifact@v7
        if: always()
        with: { name: report, path: report, overwrite: true }
