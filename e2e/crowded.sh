#!/bin/bash
# Run tests that share each processor with a dozen etcds: crowded.sh COMMAND...
#
# It spares two kinds of work that such tests can't see, and that take about a tenth of their processor time.
# The shaker, the drills, the benchmarks and the scenarios in the dev cluster run without it.
set -euo pipefail

# Idle threads of Go's scheduler spin, and wake each other, for processors that are never free.
export GOMAXPROCS=${GOMAXPROCS:-1}

# Tests kill processes and never the machine, so what was written stays without fsync. In a volatile overlay that call
# returns at once. etcd's --unsafe-no-fsync won't do: it also changes how the database's file grows.
folder=$(mktemp -d -t druid.XXXXXX)
trap 'rm -rf "$folder"' EXIT
mkdir -m 1777 "$folder"/{lower,upper,work}
chmod 1777 "$folder"
export TMPDIR=$folder
if unshare --mount true 2>/dev/null; then
  # The mount ends with the last process of the tests. Where the kernel refuses it, the plain folder serves.
  # shellcheck disable=SC2016
  unshare --mount bash -c '
    mount -t overlay -o "volatile,lowerdir=$TMPDIR/lower,upperdir=$TMPDIR/upper,workdir=$TMPDIR/work" tests "$TMPDIR" 2>/dev/null
    exec "$@"' bash "$@"
else
  "$@"
fi
