#!/usr/bin/env bash
# Saves and restores the state of the machine: kernel settings and directories.
# Usage: machine.sh remember | machine.sh restore
set -euo pipefail
source "$(dirname "$0")/settings.sh"

before=$run/before

case $1 in
  remember)
    mkdir -p "$before"
    for setting in "${kernel_settings[@]}"; do
      [[ ! -f /proc/sys/$setting ]] || echo "$setting $(cat "/proc/sys/$setting")"
    done > "$before/settings"
    for directory in "${machine_directories[@]}"; do
      [[ -e $directory ]] || echo "$directory"
    done > "$before/absent"
    ;;
  restore)
    [[ -d $before ]] || exit 0
    # In a directory that existed before, delete only the files that are named after this cluster's networks.
    rm -f /var/lib/cni/results/milena-n[0-9]*
    while read -r directory; do rm -rf "$directory"; done < "$before/absent"
    while read -r setting value; do
      [[ $(cat "/proc/sys/$setting") == "$value" ]] || echo "$value" > "/proc/sys/$setting"
    done < "$before/settings"
    ;;
esac
