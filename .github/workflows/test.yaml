name: test
on:
  pull_request:
  push: {branches: [main]}
  schedule: [{cron: "17 2 * * 6"}]
  workflow_dispatch:
permissions: {contents: read}
concurrency:
  group: test-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  # The stages of `test`. Each week, and when started by hand, also those of `test-long`.
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - id: list
      run: echo "stages=$(sed -nE "s/^($TIERS)_stages := //p" justfile | jq -cs 'map(split(" ")[])')" >>"$GITHUB_OUTPUT"
      env:
        TIERS: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'test|long' || 'test' }}

  stage:
    needs: list
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
    - uses: actions/checkout@v5
      # The tests of upgrades build earlier releases.
      with: {fetch-depth: 0, persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.100.1
      with: {components: "clippy, rustfmt"}
    - uses: actions/setup-go@v6
      with: {go-version-file: e2e/cluster/tools/go.mod, cache: false}
    - uses: mamba-org/setup-micromamba@v2
    # One cache has the dependencies as clippy checks them, and one as all other stages compile them.
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ matrix.stage == 'lint' && 'lint' || 'build' }}
        save-if: ${{ github.ref == 'refs/heads/main' && (matrix.stage == 'lint' || matrix.stage == 'unit') }}
    # Only the tools that are built. Those of conda-forge and Debian download as fast as a cache.
    - uses: actions/cache@v4
      with:
        path: ~/.cache/druid-dev/bin
        key: tools-${{ matrix.stage }}-${{ hashFiles('e2e/cluster/build.sh', 'e2e/cluster/tools/**') }}
        restore-keys: tools-${{ matrix.stage }}-
    # The dev cluster needs root.
    - run: sudo --preserve-env env "PATH=$PATH" ./run stages "$STAGE"
      env:
        STAGE: ${{ matrix.stage }}
