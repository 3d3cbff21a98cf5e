#!/bin/bash
# Mutation test of the models: run.sh [NAME...], without a name: all patches in this folder. Each patch takes a rule out of
# Druid, and names a violation (a regular expression) with which one of the first 1,000 lives has to end. Those of the model of
# changes also name its recipe.
#
# A patch is applied to this checkout while its mutant runs.
# shellcheck source=../../cluster/lib.sh
. "$(dirname "$0")/../../cluster/lib.sh"
cd "$HERE/../.."
(($#)) || mapfile -t all < <(basename -s .patch e2e/mutants/model/*.patch)

try_mutant() ( # try_mutant NAME
  patch=e2e/mutants/model/$1.patch log=$(program_folder)/../mutant-$1.log
  git apply "$patch"
  trap 'git apply --reverse "$patch"' EXIT
  recipe=$(sed -n 's/^Recipe: //p' "$patch")
  if just "${recipe:-model}" 1000 1 >"$log" 2>&1; then die "$1 isn't found"; fi
  violation=$(grep -m 1 -oE "seed [0-9]+: violation: ($(sed -n 's/^Violation: //p' "$patch"))" "$log") ||
    die "$1 fails in another way: see $log"
  say "$1 is found by $violation"
)

trap 'cargo build --workspace --bins' EXIT
for name in "$@" "${all[@]}"; do try_mutant "$name"; done
