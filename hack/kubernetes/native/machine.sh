#!/usr/bin/env bash
# Saves and restores the state of the machine: kernel settings, directories and network namespaces.
# Usage: machine.sh remember | machine.sh restore
set -euo pipefail
source "$(dirname "$0")/settings.sh"

before=$run/before
network_namespaces() { ip netns list 2> /dev/null | awk '{ print $1 }'; }

case $1 in
  remember)
    mkdir -p "$before"
    for setting in "${kernel_settings[@]}"; do
      [[ ! -f /proc/sys/$setting ]] || echo "$setting $(cat "/proc/sys/$setting")"
    done > "$before/settings"
    for directory in "${machine_directories[@]}"; do
      [[ -e $directory ]] || echo "$directory"
    done > "$before/absent"
    network_namespaces > "$before/network_namespaces"
    ;;
  restore)
    [[ -d $before ]] || exit 0
    network_namespaces | { grep '^cni-' || true; } | { grep -vxFf "$before/network_namespaces" || true; } |
      while read -r namespace; do ip netns delete "$namespace" || true; done
    # In a directory that existed before, delete only the files that are named after this cluster's networks.
    rm -f /var/lib/cni/results/milena-n[0-9]*
    while read -r directory; do rm -rf "$directory"; done < "$before/absent"
    while read -r setting value; do
      [[ $(cat "/proc/sys/$setting") == "$value" ]] || echo "$value" > "/proc/sys/$setting"
    done < "$before/settings"
    ;;
esac
