#!/bin/bash
# Make the files of a release in target/dist: the charts' packages, the files for the steward alone, and for each architecture an OCI
# archive of each image, a values file with their digests, the static command lines, an SBOM of each program, and the licence
# notices.
#
#   release.sh [PROFILE]    a profile of cargo for all programs. Default: `controllers` for those, `release` for the rest
#
#   DRUID_ARCHITECTURES    amd64, arm64, or both with a space. Default: this machine's
#   DRUID_COMMAND_LINES    a folder with druidctl for other systems, as RUST_TARGET/druidctl or RUST_TARGET/druidctl.exe
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
[[ ${DRUID_TAG:-v$VERSION} == "v$VERSION" ]] || die "the tag is $DRUID_TAG, but Cargo.toml has version $VERSION"
read -ra architectures <<<"${DRUID_ARCHITECTURES:-$(architecture)}"

platform_of() { # platform_of RUST_TARGET: such as darwin-arm64
  local system processor
  case $1 in
    *-linux-*) system=linux ;;
    *-darwin) system=darwin ;;
    *-windows-*) system=windows ;;
  esac
  case $1 in
    x86_64-*) processor=amd64 ;;
    aarch64-*) processor=arm64 ;;
  esac
  [[ ${system:-} && ${processor:-} ]] || die "$1 is no target of Rust for Linux, macOS or Windows on amd64 or arm64"
  echo "$system-$processor"
}

digests() { # digests IMAGE...: as values for the chart
  local name
  printf 'image:\n  digests:\n'
  for name; do
    tar -xOf "$DIST/$name-$suffix.oci.tar" ./index.json | jq -r --arg name "$name" '"    \($name): \(.manifests[0].digest)"'
  done
}

command_line() { # command_line RUST_TARGET PROGRAM: the archive that krew installs, which may have no links
  local folder=$work/druidctl-$1 platform
  platform=$(platform_of "$1")
  install -D -m 755 -t "$folder" "$2"
  cp LICENSE "$folder"
  deploy/notices.sh "$1" druidctl >"$folder/NOTICES.txt"
  tar -czf "$DIST/druidctl-$VERSION-$platform.tar.gz" --owner=0 --group=0 -C "$folder" "${2##*/}" LICENSE NOTICES.txt
}

for_linux() { # for_linux ARCHITECTURE [PROFILE]
  local suffix=$VERSION-linux-$1 programs=$work/$1 name
  deploy/programs.sh "$1" "$programs" "${2:-}"
  cp "$programs/NOTICES.txt" "$DIST/NOTICES-$suffix.txt"

  for name in "${IMAGES[@]}"; do pack_image "$programs" "docker.io/druid/$name:$VERSION" "$DIST/$name-$suffix.oci.tar"; done
  digests "${CHART_IMAGES[@]}" >"$DIST/digests-$suffix.yaml"
  for name in "${PROGRAMS[@]}"; do
    cargo sbom --cargo-package "$name" --output-format cyclone_dx_json_1_6 >"$DIST/$name-$suffix.cdx.json"
  done

  for name in etcd-steward druidctl; do cp "$programs/$name" "$DIST/$name-$suffix"; done
  command_line "$(rust_target "$1")" "$programs/druidctl"
  # kubectl finds a plugin, and the program that completes it, by their names.
  for name in kubectl-druid kubectl_complete-druid; do ln -s druidctl "$programs/$name"; done
  tar -czf "$DIST/kubectl-druid-$suffix.tar.gz" --owner=0 --group=0 -C "$programs" druidctl kubectl-druid kubectl_complete-druid
}

for wanted in "${architectures[@]}"; do need_toolchain "$wanted"; done
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
rm -rf "$DIST" && mkdir -p "$DIST"
if [[ ${DRUID_COMMAND_LINES:-} ]]; then
  for program in "$DRUID_COMMAND_LINES"/*/druidctl*; do command_line "$(basename "$(dirname "$program")")" "$program"; done
fi
for wanted in "${architectures[@]}"; do for_linux "$wanted" "${1:-}"; done
for chart in "${CHARTS[@]}"; do helm package "deploy/helm/$chart" --destination "$DIST" >/dev/null; done
sed "s|:VERSION$|:$VERSION|" deploy/standalone/kubeadm.yaml >"$DIST/etcd-steward-kubeadm.yaml"
cp deploy/standalone/alerts.yaml "$DIST/etcd-steward-alerts.yaml"
cp deploy/standalone/etcd-steward.service "$DIST"
write_checksums
cat "$DIST/SHA256SUMS"
