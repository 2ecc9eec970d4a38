#!/usr/bin/env bash
# Limits the process $2 to $3 bytes per second, for reads and for writes, on the loop device that is mounted on $1.
# Prints `is-limited`, and removes the limit when standard input ends. volume.rs is the caller.
set -euo pipefail

[[ $(findmnt --noheadings --output SOURCE --mountpoint "$1") == /dev/loop* ]] || { echo "$1 is no loop device" >&2; exit 1; }
number=$(mountpoint --fs-devno "$1") root=/sys/fs/cgroup cgroup='' own_cgroup=''

remove() {
  set +e
  # A process that is exiting cannot be moved, and keeps the cgroup busy.
  for _ in {1..100}; do
    [[ -d $cgroup ]] || return 0
    while read -r process; do echo "$process" > "$own_cgroup/cgroup.procs"; done < "$cgroup/cgroup.procs" 2> /dev/null
    rmdir "$cgroup" 2> /dev/null || sleep 0.1
  done
  echo "cannot remove $cgroup" >&2
}

trap remove EXIT
trap '' INT TERM HUP PIPE
if [[ -d $root/blkio ]]; then
  own_cgroup=$root/blkio$(sed -n 's/^[0-9]*:blkio://p' /proc/self/cgroup)
  cgroup=$own_cgroup/milena-bench-$$
  mkdir "$cgroup"
  echo "$number $3" > "$cgroup/blkio.throttle.read_bps_device"
  echo "$number $3" > "$cgroup/blkio.throttle.write_bps_device"
else
  grep -qw io $root/cgroup.subtree_control || { echo "$root/cgroup.subtree_control does not list io" >&2; exit 1; }
  # In version 2, only the root can have both processes and children with limits.
  own_cgroup=$root$(sed -n 's/^0:://p' /proc/self/cgroup)
  cgroup=$root/milena-bench-$$
  mkdir "$cgroup"
  echo "$number rbps=$3 wbps=$3" > "$cgroup/io.max"
fi
echo "$2" > "$cgroup/cgroup.procs"
echo is-limited
read -r _ || true
