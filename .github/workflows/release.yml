# A tag such as v0.1.9 builds and checks the packages, and attaches them to a draft release. A maintainer publishes the draft.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install 1.100 --profile minimal --component llvm-tools && rustup default 1.100
      - name: Check that the tag names this version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid | sed 's/.*[#@]//')"
      - run: micromamba create -q -y -p "$RUNNER_TEMP/deny" -c conda-forge cargo-deny && PATH=$RUNNER_TEMP/deny/bin:$PATH scripts/lint deny
      - run: make dist
      - run: make dist-check
      - name: Try the Action with the new archive
        run: |
          tar -xzf target/dist/eraft-testbed-*.tar.gz -C "$RUNNER_TEMP"
          echo "$RUNNER_TEMP" >>"$GITHUB_PATH"
          "$RUNNER_TEMP/eraft-testbed" init
          sed -i 's/"sh add.sh"/"flock log sh add.sh"/' test.toml
      - uses: ./.github/actions/campaign
        with: { seconds: "30" }
      - uses: actions/upload-artifact@v7
        with: { name: dist, path: target/dist }

  draft:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with: { name: dist, path: dist }
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes dist/*
