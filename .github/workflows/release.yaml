name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}
jobs:
  druidctl:
    strategy:
      matrix:
        include:
        - {runner: macos-15, target: aarch64-apple-darwin}
        - {runner: macos-15, target: x86_64-apple-darwin}
        - {runner: windows-2025, target: x86_64-pc-windows-msvc}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.95.0
      with: {targets: "${{ matrix.target }}"}
    - uses: arduino/setup-protoc@v3
      with: {repo-token: "${{ github.token }}"}
    - run: |
        cargo build --release --locked --package druidctl --target "$TARGET"
        mkdir -p "command-lines/$TARGET"
        cp "target/$TARGET/release/druidctl$SUFFIX" "command-lines/$TARGET"
      shell: bash
      env:
        TARGET: ${{ matrix.target }}
        SUFFIX: ${{ runner.os == 'Windows' && '.exe' || '' }}
        # The project's own is a shell script.
        PROTOC: protoc
        # Windows has no assembler for aws-lc, which brings assembled files along.
        AWS_LC_SYS_PREBUILT_NASM: "1"
    - uses: actions/upload-artifact@v4
      with: {name: "druidctl-${{ matrix.target }}", path: command-lines, if-no-files-found: error}

  publish:
    needs: druidctl
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # cosign signs with the identity of this workflow.
    permissions: {contents: write, packages: write, id-token: write}
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.95.0
      with: {targets: aarch64-unknown-linux-gnu}
    - uses: mamba-org/setup-micromamba@v2
    - uses: actions/download-artifact@v4
      with: {pattern: druidctl-*, merge-multiple: true, path: "${{ runner.temp }}/command-lines"}
    # oras, helm and cosign read Docker's file with logins.
    - uses: docker/login-action@v3
      with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
    - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
    - run: ./run publish "ghcr.io/${GITHUB_REPOSITORY,,}"
      env:
        DRUID_TAG: ${{ github.ref_name }}
        DRUID_COMMAND_LINES: ${{ runner.temp }}/command-lines
        DRUID_DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
    - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md, and docs/usage/install.md." target/dist/*
      env:
        GH_TOKEN: ${{ github.token }}
