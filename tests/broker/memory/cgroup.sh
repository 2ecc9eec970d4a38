#!/usr/bin/env bash
# Creates a cgroup with a memory limit of $1 bytes. Writes its path to the file $2, prints `is-limited`, and removes it
# when standard input ends.
set -euo pipefail

root=/sys/fs/cgroup cgroup=''

remove() {
  for _ in {1..100}; do
    [[ -d $cgroup ]] || return 0
    rmdir "$cgroup" 2> /dev/null || sleep 0.1
  done
  echo "cannot remove $cgroup" >&2
}

trap remove EXIT
trap '' INT TERM HUP PIPE
if [[ -d $root/memory ]]; then
  cgroup=$root/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)/milena-test-$$
  mkdir "$cgroup"
  echo "$1" > "$cgroup/memory.limit_in_bytes"
  echo 0 > "$cgroup/memory.swappiness"
else
  # In version 2, only the root can have both processes and children with limits.
  cgroup=$root/milena-test-$$
  mkdir "$cgroup"
  echo "$1" > "$cgroup/memory.max"
  [[ ! -e $cgroup/memory.swap.max ]] || echo 0 > "$cgroup/memory.swap.max"
fi
echo "$cgroup" > "$2"
echo is-limited
read -r _ || true
