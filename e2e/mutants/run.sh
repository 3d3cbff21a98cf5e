#!/bin/bash
# Mutation test of the shaker: run.sh [NAME...], without a name: all patches in this folder. Each patch takes a
# safeguard out of the steward, and names seeds and a violation (a regular expression). One of the seeds has to end
# with that violation, and pass without the patch.
#
# A patch is applied to this checkout while its steward is built. The output of the runs is kept beside that steward.
# shellcheck source=../cluster/lib.sh
. "$(dirname "$0")/../cluster/lib.sh"
cd "$HERE/../.."
built=$(program_folder)
(($#)) || mapfile -t all < <(basename -s .patch e2e/mutants/*.patch)
names=("$@" "${all[@]}")

build_mutant() ( # build_mutant NAME
  git apply "e2e/mutants/$1.patch"
  trap 'git apply --reverse "e2e/mutants/$1.patch"; rm -f "$built/etcd-steward"' EXIT
  cargo build --workspace --bins 2>"$built/../mutant-$1/build.log" || die "see $built/../mutant-$1/build.log"
  cp "$built"/{etcd-steward,etcd-launcher} "$built/../mutant-$1"
)

shake() { # shake PROGRAMS SEED LOG
  DRUID_PROGRAMS=$1 RUST_BACKTRACE=0 just --no-deps shake 1 "$2" >"$3" 2>&1
}

finds() { # finds NAME: whether a seed tells the mutant from the steward
  local folder=$built/../mutant-$1 seeds seed expected violation
  expected=$(sed -n 's/^Violation: //p' "e2e/mutants/$1.patch")
  read -ra seeds < <(sed -n 's/^Seeds: //p' "e2e/mutants/$1.patch")
  for seed in "${seeds[@]}"; do
    shake "mutant-$1" "$seed" "$folder/$seed.log" && continue
    violation=$(grep -m 1 -E "^seed $seed: violation: .*($expected)" "$folder/$seed.log") ||
      die "$1 fails in another way: see $folder/$seed.log"
    shake debug "$seed" "$folder/$seed-control.log" || die "seed $seed fails without the patch: see $folder/$seed-control.log"
    say "$1 is found by $violation"
    return
  done
  die "$1 isn't found by the seeds ${seeds[*]}"
}

just build
for name in "${names[@]}"; do
  say "build $name"
  mkdir -p "$built/../mutant-$name"
  build_mutant "$name"
done
cargo build --workspace
cargo test --workspace --test shaker --no-run

# The runs mostly wait, so they share the time.
pids=() found=0
for name in "${names[@]}"; do
  (trap - INT && finds "$name") & # a job in the background would ignore Ctrl-C
  pids+=($!)
done
for pid in "${pids[@]}"; do
  if wait "$pid"; then found=$((found + 1)); fi
done
say "the shaker has found $found of ${#names[@]} mutants"
((found == ${#names[@]})) || exit 1
