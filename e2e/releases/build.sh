#!/bin/bash
# Build the programs of released commits from the git history, once: $CACHE/releases/COMMIT has them in bin/, and the
# sources in src/.
#
#   build.sh [COMMIT...]    default: the last two releases, which the upgrades need
# shellcheck source=../cluster/lib.sh
. "$(dirname "$0")/../cluster/lib.sh"
cd "$HERE/../.."

metadata() { cargo metadata --format-version 1 --no-deps --offline; }

# A package that asks for all features that today's crates ask for. With it, today's lock file and today's profiles, cargo
# finds the dependencies compiled already.
features_manifest() {
  printf '[package]\nname = "features"\nedition = "2024"\n[lib]\npath = "lib.rs"\n'
  metadata | jq -r '[.packages[].dependencies[] | select(.source)] | group_by([.kind, .name])[] |
    "[\(if .[0].kind then .[0].kind + "-" else "" end)dependencies.\(.[0].name)]", "version = \(.[0].req | tojson)",
    "default-features = \(any(.uses_default_features))", "features = \(map(.features[]) | unique | tojson)"'
}

build() { # build COMMIT
  local release=$CACHE/releases/$1 work=$CACHE/releases/$1/work
  git cat-file -e "$1^{commit}" || die "the history lacks $1: git fetch --unshallow"
  say "build the release $1"
  rm -rf "$release"
  mkdir -p "$work"/{"$1",features,bin} "$release/src"
  git archive "$1" | tar -x -C "$release/src"
  # In a folder with the commit's name, or cargo would take these crates for today's.
  cp -r "$release"/src/{crates,proto,deploy} "$work/$1"
  {
    sed -e '/^\[profile/,$d' -e 's|^members = .*|members = ["crates/*", "features"]|' -e "s|\"crates/|\"$1/crates/|" \
      "$release/src/Cargo.toml"
    sed -n '/^\[profile/,$p' Cargo.toml
  } >"$work/Cargo.toml"
  cp Cargo.lock "$work"
  features_manifest >"$work/features/Cargo.toml"
  touch "$work/features/lib.rs"
  CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=$(metadata | jq -r .build_directory) \
    cargo build --manifest-path "$work/Cargo.toml" --target-dir "$work/target" --workspace --bins
  find "$work"/target/*/debug -maxdepth 1 -type f -executable ! -name crdgen -exec install -s -t "$work/bin" {} +
  mv "$work/bin" "$release/bin"
  rm -rf "$work"
}

mkdir -p "$CACHE/releases"
lock "$CACHE/releases/lock"
(($#)) || set -- c5d66569 5029aa7d
for commit; do [[ -d $CACHE/releases/$commit/bin ]] || build "$commit"; done
