# shellcheck shell=bash
# Runs the code blocks of a guide. Sourced after cluster/lib.sh. PAGE is the guide's name in docs/usage.

PRINTED=printed.txt # in the working directory: the output of the last block

# block TEXT [OFFSET]: the first code block that has this text, or the one so many blocks later, without its indentation
block() {
  awk -v text="$1" -v offset="${2:-0}" '
    /^ *```/ {
      if (inside && (found || index(code, text)) && found++ == offset) { printf "%s", code; printed = 1; exit }
      inside = !inside; code = ""; indent = index($0, "`"); next
    }
    inside { code = code substr($0, indent) "\n" }
    END { exit !printed }' "$HERE/../../docs/usage/$PAGE.md" || die "$PAGE.md has no block with $1"
}

follow() { # follow TEXT [SED_SCRIPT]: runs that block in this shell, with the values that the script puts in
  local code
  code=$(block "$1" | sed "${2:-}")
  printf '$ %s\n' "$code"
  eval "$code" &> >(tee "$PRINTED")
  wait $!
}

# shows TEXT: the output of the last block has all that the guide shows after the block with this text, apart from numbers and spacing
shows() {
  local normalize=(sed -E 's/[0-9]+/0/g; s/ +/ /g; s/^ | $//g') part printed shown
  printed=$("${normalize[@]}" "$PRINTED")
  shown=$(block "$1" 1 | sed 's/…/\n/g' | "${normalize[@]}")
  while read -r part; do
    [[ $printed == *"$part"* ]] || die "the output lacks: $part"
  done <<<"$shown"
}
