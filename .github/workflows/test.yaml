name: test
on:
  pull_request:
  push: {branches: [main]}
  schedule: [{cron: "17 2 * * 6"}]
permissions: {contents: read}
concurrency:
  group: test-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
    - uses: actions/checkout@v5
      # The tests of upgrades build earlier releases.
      with: {fetch-depth: 0, persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.95.0
      with: {components: "clippy, rustfmt"}
    - uses: actions/setup-go@v6
      with: {go-version-file: e2e/cluster/tools/go.mod, cache: false}
    - uses: mamba-org/setup-micromamba@v2
    # The dev cluster needs root.
    - run: sudo --preserve-env env "PATH=$PATH" ./run "$RECIPE"
      env:
        RECIPE: ${{ github.event_name == 'schedule' && 'test-long' || 'test' }}
