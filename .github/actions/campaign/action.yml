name: eraft-testbed campaign
description: Runs a campaign of a test file with a cached corpus, annotates its failures, and uploads its report
inputs:
  test:
    description: The TOML file that describes the test
    default: test.toml
  seconds:
    description: The time after which no run starts
    default: "300"
  arguments:
    description: Further arguments of `eraft-testbed fuzz`, separated by spaces
    default: ""
  name:
    description: The name of the corpus's cache and of the uploaded report; give each campaign of a repository its own
    default: testbed
outputs:
  report:
    description: The directory with the HTML report, junit.xml and the artifacts of failures
    value: ${{ inputs.name }}-report
runs:
  using: composite
  steps:
    - id: install
      shell: bash
      env:
        REPOSITORY: ${{ github.action_repository }}
        REF: ${{ github.action_ref }}
        GH_TOKEN: ${{ github.token }}
      run: |
        command -v eraft-testbed && exit
        root=$RUNNER_TEMP/eraft-testbed
        mkdir -p "$root/bin"
        if [[ $REF =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]]; then
          cd "$root"
          gh release download "$REF" --repo "$REPOSITORY" --pattern 'eraft-testbed-*.tar.gz' --pattern SHA256SUMS
          sha256sum --check --ignore-missing SHA256SUMS
          tar -xzf eraft-testbed-*.tar.gz -C bin eraft-testbed
        else
          # In the caller's checkout, its rust-toolchain.toml would choose the compiler. The runner's default may be too old as well.
          cd "$GITHUB_ACTION_PATH/../../.."
          needed=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          if ! printf '%s\n' "$needed" "$(cargo --version | cut -d ' ' -f 2)" | sort -CV; then
            rustup toolchain install "$needed" --profile minimal --no-self-update
            export RUSTUP_TOOLCHAIN=$needed
          fi
          cargo install --locked --path sim/testbed --features programs --root "$root"
        fi
        echo "$root/bin" >>"$GITHUB_PATH"
    - uses: actions/cache/restore@v6
      with:
        path: ${{ inputs.name }}-corpus
        key: ${{ inputs.name }}-corpus-${{ github.run_id }}-${{ github.run_attempt }}
        restore-keys: ${{ inputs.name }}-corpus-
    - id: campaign
      shell: bash
      env:
        TEST: ${{ inputs.test }}
        TIME_LIMIT: ${{ inputs.seconds }}
        ARGUMENTS: ${{ inputs.arguments }}
        NAME: ${{ inputs.name }}
      run: |
        read -rd '' -a arguments <<<"$ARGUMENTS" || true
        mkdir -p "$NAME-corpus" "$NAME-report"
        eraft-testbed fuzz "$TEST" --seconds "$TIME_LIMIT" --corpus "$NAME-corpus" --github \
          --out "$NAME-report" --junit "$NAME-report/junit.xml" "${arguments[@]}"
    # A failed campaign has added its failure to the corpus, so the next one runs it first.
    - if: always() && steps.campaign.outcome != 'skipped'
      uses: actions/cache/save@v6
      with:
        path: ${{ inputs.name }}-corpus
        key: ${{ inputs.name }}-corpus-${{ github.run_id }}-${{ github.run_attempt }}
    - if: always() && steps.campaign.outcome != 'skipped'
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.name }}-report
        path: ${{ inputs.name }}-report
        overwrite: true
