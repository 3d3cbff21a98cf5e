#!/bin/bash
# Run stages of the tests, also after one has failed, and print a table of the results. A stage that has passed is skipped while
# its inputs are unchanged, unless CI is set.
#
#   stages.sh STAGE[:ARGUMENT]...    a stage is a recipe of the justfile
#
# The inputs of a stage are the test programs that its commands name with --test, and what the recipe lists as its metadata:
# patterns of git, and Druid's programs as bin/NAME. target/stages has each stage's last output, and the inputs of its last pass.
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
(($#)) || die "usage: stages.sh STAGE[:ARGUMENT]..."
cd "$HERE/../.."
records=target/stages
# The inputs of all stages. e2e/cluster has the versions of the tools.
COMMON=(justfile .config e2e/crowded.sh e2e/cluster ':!*.md')

# These functions run in conditions, where errexit is off. So each of them passes a failure on by itself.

checksums() { sort -u | while read -r file; do [[ ! -e $file ]] || echo "$file"; done | xargs -r -d '\n' cksum; }
files() { git ls-files --cached --others --exclude-standard --error-unmatch -- "$@"; } # files PATTERN...

declared_inputs() { # declared_inputs RECIPE
  just --dump --dump-format json | jq -er --arg name "$1" '.recipes[$name].attributes[]? | .metadata?[]?' ||
    die "$1 is no stage: ./run lists them"
}

programs() { # programs PATTERN: builds them, and prints their paths
  cargo build --workspace --bins && find "$(program_folder)" -maxdepth 1 -type f -executable -name "$1" | grep .
}

test_programs() { # test_programs RECIPE [ARGUMENT]: builds them, and prints their paths
  local flags
  read -ra flags < <(just --dry-run "$@" 2>&1 | grep -oE -- '--test \w+' | xargs)
  ((${#flags[@]})) || return 0
  "$HERE/build.sh" cargo-nextest >&2 &&
    cargo nextest list --workspace "${flags[@]}" --list-type binaries-only --message-format json | jq -r '."rust-binaries"[]."binary-path"'
}

inputs() { # inputs RECIPE [ARGUMENT]: one line for each, which ends with its name
  local declared input patterns=()
  declared=$(declared_inputs "$1") || return
  rustc --version
  env | sed -nE 's/^((DRUID|MODEL|SHAKE|ROBUSTNESS|CUT|TWIN)_\w+)=(.*)/\3 \1/p' | sort
  {
    while read -r input; do
      if [[ $input == bin/* ]]; then programs "${input#bin/}" || exit; else patterns+=("$input"); fi
    done <<<"$declared"
    echo "${DRUID_VALUES:-}"
    files "${COMMON[@]}" && files "${patterns[@]}" && test_programs "$@"
  } | checksums
}

run() { # run RECORD RECIPE [ARGUMENT]: sets result
  local record=$1 before
  shift
  result=failed
  before=$(inputs "$@") || { rm -f "$record".{passed,log} && return 0; }
  if [[ -f $record.passed && ! ${CI:-} ]]; then
    if [[ $before == "$(<"$record.passed")" ]]; then result=unchanged && return 0; fi
    echo "changed: $(sort "$record.passed" - <<<"$before" | uniq -u | sed -E 's/.* //; s,.*/(out|debug)/,,' | sort -u | sed -n 1,8p | xargs)"
  fi
  rm -f "$record.passed"
  just "$@" 2>&1 | tee "$record.log" || return 0
  result=passed
  # An edit during the run may have reached only a part of it.
  if [[ $(inputs "$@") == "$before" ]]; then echo "$before" >"$record.passed"; fi
}

count() { # count passed|failed LOG: of the tests, by nextest's summaries
  local words=${1/failed/'(exec )?failed|timed out'}
  { sed 's/\x1b\[[0-9;]*m//g' "$2" 2>/dev/null | grep -aE '^ +Summary \[' | grep -oE "[0-9]+ ($words)" || true; } | awk '{sum += $1} END {print sum + 0}'
}

row() { printf '%-20s %-10s %7s %7s %8s\n' "$@"; }
minutes() { awk -v seconds="$1" 'BEGIN {printf "%.1f", seconds / 60}'; }

mkdir -p $records
table=$(row stage result passed failed minutes) status=0
for stage; do
  IFS=: read -ra recipe <<<"$stage"
  record=$records/${stage//[:\/]/-} begin=$SECONDS
  printf '\n== %s\n' "$stage"
  run "$record" "${recipe[@]}"
  echo "== $stage: $result"
  [[ $result != failed ]] || status=1
  table+=$'\n'$(row "$stage" $result "$(count passed "$record.log")" "$(count failed "$record.log")" "$(minutes $((SECONDS - begin)))")
done
printf '\n%s\n%s\n' "$table" "$(row all '' '' '' "$(minutes $SECONDS)")"
((status == 0)) || die "a stage has failed: its output is in $records, and the same command repeats only what hasn't passed"
