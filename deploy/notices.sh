#!/bin/bash
# Print the licences of all that is linked into some of Druid's programs. It needs cargo and jq.
#
#   notices.sh RUST_TARGET PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/.."
target=${1:?usage: notices.sh RUST_TARGET PACKAGE...}
shift
heading() { printf '\n================================================================================\n%s\n\n' "$*"; }

crates() { # one line for each crate of others: name, version, licence, source, folder
  local linked
  linked=$(cargo tree --locked --target "$target" --edges normal,no-proc-macro --prefix none --format '{p}' "${@/#/--package=}")
  cargo metadata --locked --format-version 1 --filter-platform "$target" | jq -r --arg linked "$linked" '
    ($linked | split("\n") | map(split(" ")[:2] | join(" "))) as $linked
    | .packages[] | select(.source and ("\(.name) v\(.version)" | IN($linked[])))
    | [.name, .version, .license // "see its files", .repository // "https://crates.io/crates/\(.name)",
       (.manifest_path | rtrimstr("/Cargo.toml"))] | @tsv'
}

texts() { # texts CRATES: each text once, below the names of the files that have it
  local folder sum file previous=''
  while IFS=$'\t' read -r _ _ _ _ folder; do
    # Crates that bundle a library in C have its licence one folder down.
    find "$folder" -maxdepth 2 -type f -iregex '.*/\(licen[cs]e\|copying\|copyright\|notice\|unlicense\)[^/]*' ! -name '*.rs'
  done <<<"$1" | xargs -d '\n' sha256sum | sort | {
    while read -r sum file; do
      if [[ $sum != "${previous%% *}" ]]; then
        [[ ! $previous ]] || { echo; cat "${previous#* }"; }
        heading "The text of these files:"
      fi
      echo "  ${file#*/registry/src/*/}"
      previous="$sum $file"
    done
    echo
    cat "${previous#* }"
  }
}

c_library() {
  heading "The GNU C Library $(dpkg-query -W -f '${source:Upstream-Version}' libc6-dev), LGPL-2.1-or-later, https://www.gnu.org/software/libc/"
  echo "It is linked statically, from the unchanged package of $(. /etc/os-release && echo "$PRETTY_NAME"), which has its source."
  echo "To link a program with another version of it, build Druid from its source on a system that has that version."
  echo
  cat /usr/share/doc/libc6/copyright /usr/share/common-licenses/LGPL-2.1
  heading "GCC's runtime library, GPL-3.0-or-later WITH GCC-exception-3.1, https://gcc.gnu.org/"
  heading "Mozilla's list of certificate authorities, which the images have"
  cat /usr/share/doc/ca-certificates/copyright
}

all=$(crates "$@")
echo "Druid's own licence is Apache-2.0. Its programs $* for $target contain the following work of others."
heading "Rust's standard library, MIT OR Apache-2.0, https://github.com/rust-lang/rust"
heading "Crates"
cut -f 1-4 <<<"$all"
texts "$all"
[[ $target != *-linux-gnu ]] || c_library
