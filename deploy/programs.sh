#!/bin/bash
# Build the static programs for Linux, and put them into a folder, without their symbols and with NOTICES.txt. Each is started
# once; one for the other architecture only if qemu-user-static is installed.
#
#   programs.sh amd64|arm64 FOLDER [PROFILE]    a profile of cargo for all. Default: `controllers` for those, `release` for the rest
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
(($# >= 2)) || die "usage: programs.sh amd64|arm64 FOLDER [PROFILE]"
wanted=$1 out=$2 profile=${3:-} strip=strip emulator=env
need_toolchain "$wanted"
CARGO_BUILD_TARGET=$(rust_target "$wanted")
export CARGO_BUILD_TARGET
if [[ $wanted != "$(architecture)" ]]; then
  export "CARGO_TARGET_$(tr a-z- A-Z_ <<<"$CARGO_BUILD_TARGET")_LINKER=${CARGO_BUILD_TARGET/-unknown/}-gcc"
  strip=${CARGO_BUILD_TARGET/-unknown/}-strip emulator=qemu-${CARGO_BUILD_TARGET%%-*}-static
fi

build() { # build PROFILE PROGRAM...
  local folder name programs=("${@:2}")
  cargo build --locked --workspace --profile "$1" "${programs[@]/#/--bin=}"
  folder=$(program_folder "$1")
  for name in "${programs[@]}"; do
    [[ $(architecture_of "$folder/$name") == "$wanted" ]] || die "$folder/$name isn't for $wanted"
    need_static "$folder/$name"
    "$strip" -o "$out/$name" "$folder/$name"
    if command -v "$emulator" >/dev/null; then "$emulator" "$out/$name" --help >/dev/null || die "$out/$name doesn't start"; fi
  done
}

mkdir -p "$out"
build "${profile:-controllers}" "${CONTROLLERS[@]}"
build "${profile:-release}" etcd-steward etcd-launcher druidctl
deploy/notices.sh "$CARGO_BUILD_TARGET" "${PROGRAMS[@]}" >"$out/NOTICES.txt"
