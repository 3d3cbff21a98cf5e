#!/bin/bash
# Mutation test of the steward: run.sh [NAME...], without a name: all patches in this folder. Each patch takes a
# safeguard out of the steward, and names seeds and a violation (a regular expression). One of the seeds has to end
# with that violation, and pass without the patch. A patch that takes out a sync names a test of `power` and its cut
# point instead of seeds, and one for the undelete names a test program and the filter of a scenario.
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

header() { # header NAME FIELD
  sed -n "s/^$2: //p" "e2e/mutants/$1.patch"
}

shake() { # shake PROGRAMS SEED LOG
  DRUID_PROGRAMS=$1 RUST_BACKTRACE=0 just --no-deps shake 1 "$2" >"$3" 2>&1
}

cut_power() { # cut_power PROGRAMS TEST POINT LOG
  DRUID_PROGRAMS=$1 CUT_POINT=$3 RUST_BACKTRACE=0 just --no-deps power "$2" >"$4" 2>&1
}

power_finds() { # power_finds NAME: whether a loss of power tells the mutant from the steward
  local folder=$built/../mutant-$1 test point violation
  read -r test point < <(header "$1" "Cut point")
  cut_power "mutant-$1" "$test" "$point" "$folder/power.log" && die "$1 isn't found by $test"
  violation=$(grep -m 1 -oE "violation: .*($(header "$1" Violation))" "$folder/power.log") ||
    die "$1 fails in another way: see $folder/power.log"
  cut_power debug "$test" "$point" "$folder/control.log" || die "$test fails without the patch: see $folder/control.log"
  say "$1 is found by $test: $violation"
}

shaker_finds() { # shaker_finds NAME: whether a seed tells the mutant from the steward
  local folder=$built/../mutant-$1 seeds seed expected violation
  expected=$(header "$1" Violation)
  read -ra seeds < <(header "$1" Seeds)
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

scenario_finds() { # scenario_finds NAME: whether a scenario fails with the mutant. `test` runs it with the steward
  local folder=$built/../mutant-$1 program filter violation
  read -r program filter < <(header "$1" Scenario)
  DRUID_PROGRAMS=mutant-$1 RUST_BACKTRACE=0 just --no-deps one "$program" "$filter" >"$folder/scenario.log" 2>&1 &&
    die "$1 isn't found by $filter"
  violation=$(grep -m 1 -oE "$(header "$1" Violation)" "$folder/scenario.log") ||
    die "$1 fails in another way: see $folder/scenario.log"
  say "$1 is found by $filter: $violation"
}

finds() { # finds NAME
  if [[ $(header "$1" Seeds) ]]; then
    shaker_finds "$1"
  elif [[ $(header "$1" Scenario) ]]; then
    scenario_finds "$1"
  else
    power_finds "$1"
  fi
}

just build
for name in "${names[@]}"; do
  say "build $name"
  mkdir -p "$built/../mutant-$name"
  build_mutant "$name"
done
cargo build --workspace
cargo test --workspace --test shaker --test power --test twin --test api_server --no-run

# The runs mostly wait, so they share the time.
pids=() found=0
for name in "${names[@]}"; do
  (trap - INT && finds "$name") & # a job in the background would ignore Ctrl-C
  pids+=($!)
done
for pid in "${pids[@]}"; do
  if wait "$pid"; then found=$((found + 1)); fi
done
say "the tests have found $found of ${#names[@]} mutants"
((found == ${#names[@]})) || exit 1
