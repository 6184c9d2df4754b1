# A nightly fuzzing campaign for GitHub Actions. Copy this file to .github/workflows/fuzz.yml.
#
# The date determines the seed range, so no two nights overlap. One job builds the fastest simulator, and eight jobs split that
# range. Each failure becomes an annotation with the commands that reproduce it. Failure artifacts, the merged JUnit report
# and the summary are uploaded.
name: fuzz
on:
  schedule: [{ cron: "17 1 * * *" }]
  workflow_dispatch:
    inputs:
      seeds: { description: "number of seeds, at most a million", default: "200000" }
concurrency: fuzz
jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    outputs: { first: "${{ steps.day.outputs.first }}" }
    steps:
      # Each day since the Unix epoch has its own range of a million seeds. A shard that is rerun on a later day keeps its range.
      - id: day
        run: |
          day=$(( $(date -u +%s) / 86400 ))
          echo "first=$((day * 1000000))" >>"$GITHUB_OUTPUT"
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100
        with: { components: llvm-tools }
      - run: sim=$(scripts/build-sim-pgo) && cp "$sim" .
      - uses: actions/upload-artifact@v7
        with: { name: simulator, path: eraft-sim, overwrite: true }
  shard:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix: { part: [1, 2, 3, 4, 5, 6, 7, 8] }
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { name: simulator, path: bin }
      - run: chmod +x bin/eraft-sim && echo "$PWD/bin" >>"$GITHUB_PATH"
      - name: fuzz
        env:
          FIRST: ${{ needs.build.outputs.first }}
          SEEDS: ${{ inputs.seeds || '200000' }}
        run: |
          eraft-sim fuzz --seeds "$FIRST..$((FIRST + SEEDS))" --shard ${{ matrix.part }}/8 \
            --check-determinism 1 --keep-going --out out --junit out/junit-${{ matrix.part }}.xml \
            --summary out/summary-${{ matrix.part }}.json --github
      - uses: actions/upload-artifact@v7
        if: always()
        with: { name: "shard-${{ matrix.part }}", path: out, overwrite: true }
  whole:
    needs: shard
    if: always()
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { name: simulator, path: bin }
      - run: chmod +x bin/eraft-sim && echo "$PWD/bin" >>"$GITHUB_PATH"
      - uses: actions/download-artifact@v8
        with: { pattern: "shard-*", path: shards }
      - run: eraft-sim merge shards/shard-* --junit fuzz.xml --summary summary.json
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: whole
          overwrite: true
          path: |
            fuzz.xml
            summary.json
