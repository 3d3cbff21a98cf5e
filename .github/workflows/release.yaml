name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}
jobs:
  release:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.95.0
    - uses: mamba-org/setup-micromamba@v2
    - run: ./run release
      env:
        DRUID_TAG: ${{ github.ref_name }}
    - uses: actions/upload-artifact@v4
      with:
        name: druid-${{ github.ref_name }}-${{ runner.arch }}
        path: target/dist
        if-no-files-found: error
