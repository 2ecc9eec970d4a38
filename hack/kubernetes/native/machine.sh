#!/usr/bin/env bash
# Checks that the cluster would disturb nothing on this machine, and saves and restores its kernel settings and directories.
# Usage: machine.sh check NODES | machine.sh remember | machine.sh restore
set -euo pipefail
source "$(dirname "$0")/settings.sh"

# Lists everything that the cluster would change or use, and that already exists.
conflicts() {
  local range port number
  ip -o link | awk -F ': ' -v bridge="$bridge" '$2 == bridge { print "the link " $2 }'
  for range in "$pods" "$services"; do ip -4 route show table all root "$range" | sed 's/^/the route /'; done
  # At its start, kube-proxy deletes the rules of other kube-proxies, and all IPVS services.
  nft list chains | sed -nE 's/^\s*(table ip6? kube-proxy|chain KUBE-SERVICES) .*/the nftables \1/p'
  ! grep -qsE '^(TCP|UDP|SCTP|FWM) ' /proc/net/ip_vs || echo "the services of IPVS"
  # The API server would write to another etcd that has its port.
  for port in 2379 2380 6443; do ss -Hltn "sport = :$port" | awk '{ print "the listener on " $4 }'; done
  [[ ! -d /var/lib/kubelet/pods ]] || echo "another kubelet's /var/lib/kubelet"
  for number in $(seq "$1"); do find /sys/fs/cgroup -ignore_readdir_race -maxdepth 2 -name "n$number" -printf 'the cgroup %p\n'; done
}

remember() {
  local setting directory
  mkdir "$before.new"
  for setting in "${!kernel_settings[@]}"; do
    [[ ! -f /proc/sys/$setting ]] || echo "$setting $(cat "/proc/sys/$setting")"
  done > "$before.new/settings"
  for directory in "${machine_directories[@]}"; do
    [[ -e $directory ]] || echo "$directory"
  done > "$before.new/absent"
  cat /proc/sys/kernel/random/boot_id > "$before.new/boot"
  mv "$before.new" "$before"
}

# Succeeds if a program listens in a directory, or another kubelet keeps its pods there.
is_in_use() {
  local sockets
  sockets=$(ss -Hlx) || return 0
  [[ $sockets == *" $1/"* || -d $1/pods ]]
}

# Software that was installed after up.sh uses the same directories, so only the files of this cluster are deleted.
restore_directories() {
  local file directory
  for file in /var/lib/cni/results/*; do
    ! grep -qsF "$run/" "$file" || rm "$file"
  done
  for file in /var/log/containers/*; do
    [[ $(readlink "$file") != "$run"/* ]] || rm "$file"
  done
  while read -r directory; do
    ! is_in_use "$directory" || continue
    case $directory in
      /run/containerd) rm -rf --one-file-system "$directory" ;;
      /var/lib/kubelet) rm -rf --one-file-system "$directory/device-plugins" ;;
    esac
    [[ ! -d $directory ]] || find "$directory" -xdev -type d -empty -delete
  done < "$before/absent"
}

restore_settings() {
  local setting value current
  while read -r setting value; do
    current=$(cat "/proc/sys/$setting")
    # A third value was set by the user. Docker needs forwarding, and enables it only at its start.
    [[ $current != "$value" && $current == "${kernel_settings[$setting]}" ]] || continue
    [[ $setting != net/ipv4/ip_forward ]] || ! has_docker || continue
    echo "$value" > "/proc/sys/$setting"
  done < "$before/settings"
}

case $1 in
  check)
    shopt -s inherit_errexit
    found=$(conflicts "$2")
    [[ -z $found ]] || die "the native cluster would disturb the following. Remove it, or install Docker to use kind:"$'\n'"$found"
    ;;
  remember) remember ;;
  restore)
    [[ ! -d $before ]] || restore_directories
    ! owns_kernel_state || restore_settings
    ;;
esac
