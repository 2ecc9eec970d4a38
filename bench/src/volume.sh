#!/usr/bin/env bash
# Mounts a new ext4 file system on a loop device below the directory $1, and prints the mount point. Then runs the commands on
# standard input and prints `ok` after each: `freeze`, `thaw`, `limit PROCESS BYTES_PER_SECOND`.
# Removes everything when a command fails or standard input ends. volume.rs is the caller.
set -euo pipefail

((EUID == 0)) || { echo "loop devices require root" >&2; exit 1; }
work=$(mktemp -d "$(realpath "$1")/milena-bench-XXXXXX")
dir=$work/mount device='' cgroup='' own_cgroup=''

# On a plain directory, fsfreeze would freeze the file system that contains it.
is_mounted() {
  [[ $device && $(findmnt --noheadings --output SOURCE --mountpoint "$dir") == "$device" ]]
}

remove() {
  set +e
  trap '' INT TERM HUP PIPE
  if is_mounted; then
    fsfreeze --unfreeze "$dir" 2> /dev/null
    umount --lazy "$dir"
  fi
  # The kernel detaches a busy device when its last file is closed.
  [[ $device ]] && losetup --detach "$device"
  # A process that is exiting cannot be moved, and keeps the cgroup busy.
  for _ in {1..100}; do
    [[ -d $cgroup ]] || break
    while read -r process; do echo "$process" > "$own_cgroup/cgroup.procs"; done < "$cgroup/cgroup.procs" 2> /dev/null
    rmdir "$cgroup" 2> /dev/null || sleep 0.1
  done
  [[ -d $cgroup ]] && echo "cannot remove $cgroup" >&2
  rm -rf --one-file-system "$work"
}

limit() {
  local number root=/sys/fs/cgroup
  number=$(< "/sys/block/${device##*/}/dev")
  if [[ -d $root/blkio ]]; then
    own_cgroup=$root/blkio$(sed -n 's/^[0-9]*:blkio://p' /proc/self/cgroup)
    cgroup=$own_cgroup/${work##*/}
    mkdir -p "$cgroup"
    echo "$number $2" > "$cgroup/blkio.throttle.read_bps_device"
    echo "$number $2" > "$cgroup/blkio.throttle.write_bps_device"
  else
    grep -qw io $root/cgroup.subtree_control || { echo "$root/cgroup.subtree_control does not list io" >&2; exit 1; }
    # In version 2, only the root can have both processes and children with limits.
    own_cgroup=$root$(sed -n 's/^0:://p' /proc/self/cgroup)
    cgroup=$root/${work##*/}
    mkdir -p "$cgroup"
    echo "$number rbps=$2 wbps=$2" > "$cgroup/io.max"
  fi
  echo "$1" > "$cgroup/cgroup.procs"
}

trap remove EXIT
trap 'exit 1' INT TERM HUP PIPE
mkdir "$dir"
truncate --size 4G "$work/image"
# Lazy initialization would write to the device during the measurement.
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$work/image" >&2
device=$(losetup --find --show "$work/image")
mount "$device" "$dir"
echo "$dir"

while read -r command process rate; do
  is_mounted || { echo "$device is not mounted on $dir" >&2; exit 1; }
  case $command in
    freeze) fsfreeze --freeze "$dir" ;;
    thaw) fsfreeze --unfreeze "$dir" ;;
    limit) limit "$process" "$rate" ;;
    *) echo "unknown command $command" >&2; exit 1 ;;
  esac
  echo ok
done
