name: release
on:
  push: {tags: ["v*"]}
  # A rehearsal: it builds and starts all programs, and publishes nothing.
  workflow_dispatch:
permissions: {contents: read}
jobs:
  druidctl:
    strategy:
      matrix:
        include:
        - {runner: macos-15, target: aarch64-apple-darwin}
        - {runner: macos-15-intel, target: x86_64-apple-darwin}
        - {runner: windows-2025, target: x86_64-pc-windows-msvc}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.100.1
      with: {targets: "${{ matrix.target }}"}
    - uses: arduino/setup-protoc@v3
      with: {repo-token: "${{ github.token }}"}
    - run: |
        cargo build --release --locked --package druidctl --target "$TARGET"
        mkdir -p "command-lines/$TARGET"
        cp "target/$TARGET/release/druidctl$SUFFIX" "command-lines/$TARGET"
        "command-lines/$TARGET/druidctl$SUFFIX" --version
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
    name: ${{ github.event_name == 'push' && 'publish' || 'rehearse' }}
    needs: druidctl
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # cosign signs with the identity of this workflow.
    permissions: {contents: write, packages: write, id-token: write}
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: dtolnay/rust-toolchain@1.100.1
      with: {targets: aarch64-unknown-linux-gnu}
    - uses: mamba-org/setup-micromamba@v2
    - uses: actions/download-artifact@v4
      with: {pattern: druidctl-*, merge-multiple: true, path: "${{ runner.temp }}/command-lines"}
    # deploy/programs.sh starts the programs for arm64 under qemu.
    - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static

    - if: github.event_name != 'push'
      run: ./run release
      env:
        DRUID_ARCHITECTURES: amd64 arm64
        DRUID_COMMAND_LINES: ${{ runner.temp }}/command-lines
    - if: github.event_name != 'push'
      uses: actions/upload-artifact@v4
      with: {name: release, path: target/dist, if-no-files-found: error}

    # oras, helm and cosign read Docker's file with logins.
    - if: github.event_name == 'push'
      uses: docker/login-action@v3
      with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
    - if: github.event_name == 'push'
      run: |
        ./run publish "ghcr.io/${GITHUB_REPOSITORY,,}"
        gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md, and docs/usage/install.md." target/dist/*
      env:
        DRUID_TAG: ${{ github.ref_name }}
        DRUID_COMMAND_LINES: ${{ runner.temp }}/command-lines
        DRUID_DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
        GH_TOKEN: ${{ github.token }}
