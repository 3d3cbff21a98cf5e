# shellcheck shell=bash disable=SC2034
# What a release consists of. Sourced by the scripts that make and publish one, which then work in the project's root.
# shellcheck source=../e2e/cluster/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../e2e/cluster/lib.sh"
cd "$HERE/../.." || exit

VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
DIST=$PWD/target/dist
CONTROLLERS=(etcd-controller custodian compaction-controller opstask-controller)
PROGRAMS=("${CONTROLLERS[@]}" etcd-steward etcd-launcher druidctl)
CHART_IMAGES=("${CONTROLLERS[@]}" etcd-steward)
IMAGES=("${CHART_IMAGES[@]}" druidctl)
CHARTS=(druid etcd-cluster)

write_checksums() {
  local sums
  sums=$(cd "$DIST" && rm -f SHA256SUMS && sha256sum -- *)
  echo "$sums" >"$DIST/SHA256SUMS"
}

pack_image() { # pack_image FOLDER_OF_PROGRAMS REGISTRY/NAME:TAG ARCHIVE
  local image=${2##*/}
  local files=("$1/${image%:*}")
  [[ $image != etcd-steward:* ]] || files+=("$1/etcd-launcher")
  DRUID_IMAGE_REGISTRY=${2%/*} IMAGE_USER=65532:65532 IMAGE_OUTPUT=$3 \
    "$HERE/image.sh" "$image" "[\"/${image%:*}\"]" "${files[@]/%/=/}" "$CA_CERTIFICATES=$CA_CERTIFICATES" \
    LICENSE=/licenses/ "$1/NOTICES.txt=/licenses/"
}

is_registry() { [[ $1 =~ ^(localhost|[^/]*[.:][^/]*)(/[a-z0-9._-]+)+$ ]]; } # is_registry HOST/PATH

rust_target() { # rust_target ARCHITECTURE
  case $1 in
    amd64) echo x86_64-unknown-linux-gnu ;;
    arm64) echo aarch64-unknown-linux-gnu ;;
    *) die "the architecture $1 is neither amd64 nor arm64" ;;
  esac
}

need_toolchain() { # need_toolchain ARCHITECTURE
  local target
  target=$(rust_target "$1")
  [[ $(uname -s) == Linux ]] || die "the images need programs for Linux: on $(uname -s), build them with deploy/images/Dockerfile"
  [[ $1 != "$(architecture)" ]] || return 0
  command -v "${target/-unknown/}-gcc" >/dev/null || die "there is no C compiler for $1: apt-get install crossbuild-essential-$1"
  [[ -d $(rustc --print target-libdir --target "$target") ]] || rustup target add "$target" ||
    die "Rust lacks its standard library for $1: rustup target add $target"
}
