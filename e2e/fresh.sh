#!/bin/bash
# Run a task of the project in a bare Debian or Ubuntu root file system that has only Rust, Go and their
# download caches. It fails if a script needs something that `run` does not install.
#
#   fresh.sh [--here] [--micromamba] [--without PACKAGE]... [TASK...]    default: demo
#
# The last commit is cloned into the root. With --here, the root gets this checkout with its target folder and
# the tools, so that nothing is built again. --without removes a package from the list of `run`, and the task
# should fail. With --micromamba, the root also gets this machine's micromamba.
#
# It needs root, and installs mmdebstrap. No dev cluster may run on the machine, since the addresses are
# fixed.
set -euo pipefail
cd "$(dirname "$0")/.."
checkout=$PWD
cache=${DRUID_DEV_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/druid-dev}
die() { echo "fresh.sh: $*" >&2; exit 1; }

here='' micromamba='' without=()
while [[ ${1:-} == --* ]]; do
  case $1 in
    --here) here=1 ;;
    --micromamba) micromamba=$(command -v micromamba) || die "micromamba isn't installed" ;;
    --without) without+=("${2:?--without wants a package}"); shift ;;
    *) die "no such option: $1" ;;
  esac
  shift
done
(($#)) || set -- demo
[[ ! $here || ! ${without[*]} ]] || die "--without and --here exclude each other"
[[ $EUID == 0 ]] || die "run this as root"
[[ ! -e /sys/class/net/druid0 ]] || die "a dev cluster runs on this machine: ./run down"
command -v mmdebstrap >/dev/null || { apt-get update -qq && apt-get install -y -qq --no-install-recommends mmdebstrap >/dev/null; }

# The toolchains and download caches are mounted into the root, at the same paths.
sysroot=$(rustc --print sysroot) goroot=$(go env GOROOT)
registry=${CARGO_HOME:-$HOME/.cargo}/registry modules=$(go env GOMODCACHE) objects=$(go env GOCACHE)
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
binds=("$sysroot" "$goroot" "$registry" "$modules")
if [[ $here ]]; then binds+=("$checkout" "$cache" "$target" "$objects"); fi
mkdir -p "${binds[@]}"

root=$(mktemp -d "${TMPDIR:-/var/tmp}/druid-fresh.XXXXXX")
chmod 755 "$root"
trap 'rm -rf --one-file-system "$root"' EXIT
begin=$SECONDS
mapfile -t sources < <(find /etc/apt -maxdepth 2 -name '*.list' -size +0 -o -maxdepth 2 -name '*.sources' | sort)
mmdebstrap --quiet --variant=minbase "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$root" "${sources[@]}" >/dev/null
echo "fresh.sh: a bare root in $((SECONDS - begin)) s"
cp -L /etc/resolv.conf /etc/hosts "$root/etc/"
[[ ! $micromamba ]] || cp -L "$micromamba" "$root/usr/local/bin/"

# The root has no certificates before `run` installs them.
mkdir -p "$root/opt"
cp -L "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" "$root/opt/ca.crt"

if [[ ! $here ]]; then
  mkdir -p "$root$(dirname "$checkout")"
  git clone -q "$checkout" "$root$checkout"
  for package in "${without[@]}"; do
    sed -Ei "/need / s/ $package(:\\w+)?( |;|\$)/\\2/" "$root$checkout/run"
    ! git -C "$root$checkout" diff --quiet || die "$package isn't on the list of ./run"
  done
fi

# All mounts and processes of the new namespaces end with this script.
# shellcheck disable=SC2016
unshare --mount --pid --fork --kill-child bash -c '
  set -euo pipefail
  root=$1 checkout=$2 binds=$3
  shift 3
  mount --make-rprivate /
  mount --bind "$root" "$root"
  mount -t proc proc "$root/proc"
  mount --rbind /sys "$root/sys"
  mount --rbind /dev "$root/dev"
  mount -t tmpfs tmpfs "$root/run"
  while read -r dir; do
    mkdir -p "$root$dir"
    mount --bind "$dir" "$root$dir"
  done <<<"$binds"
  # With chroot alone, entering the mount namespace of a container would lead to the real root.
  cd "$root"
  mkdir .host
  pivot_root . .host
  exec chroot . /bin/sh -c "umount -l /.host && rmdir /.host && exec /usr/bin/env -C \"\$@\"" sh "$checkout" "$@"
' bash "$root" "$checkout" "$(printf '%s\n' "${binds[@]}")" \
  -i HOME="$HOME" TERM="${TERM:-dumb}" LANG=C.UTF-8 SSL_CERT_FILE=/opt/ca.crt CARGO_HTTP_CAINFO=/opt/ca.crt \
  MAMBA_SSL_VERIFY=/opt/ca.crt NODE_EXTRA_CA_CERTS=/opt/ca.crt PIP_CERT=/opt/ca.crt \
  PATH="$sysroot/bin:$goroot/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" \
  CARGO_HOME="$(dirname "$registry")" GOMODCACHE="$modules" GOCACHE="$objects" GOFLAGS="$(go env GOFLAGS)" \
  ${here:+CARGO_TARGET_DIR="$target" DRUID_DEV_CACHE="$cache"} \
  bash -c 'trap "./run down >/dev/null" EXIT; ./run "$@"' bash "$@"
echo "fresh.sh: ./run $* succeeded in a bare root after $((SECONDS - begin)) s"
