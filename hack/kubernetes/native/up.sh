#!/usr/bin/env bash
# Starts a real Kubernetes as host processes: the control plane, then NODES nodes (default 1) in separate zones.
set -euo pipefail
source "$(dirname "$0")/settings.sh"
directory=$(cd "$(dirname "$0")" && pwd)

count=${NODES:-1}
((count >= 1 && count <= nodes_max)) || die "NODES must be between 1 and $nodes_max"
[[ $EUID -eq 0 ]] || die "the native Kubernetes runs as root"

is_up() {
  local pid
  [[ -f $run/up && $(nodes | wc -l) -eq $count ]] || return 1
  for pid in "$run"/pid/*; do alive "$(basename "$pid")" || return 1; done
  kubectl get --raw /readyz > /dev/null 2>&1
}

! is_up || exit 0
# Clean up a cluster that was only partly started or stopped, or that a reboot ended.
"$directory/down.sh"

began=$SECONDS
"$directory/machine.sh" check "$count"
mkdir -p "$run"/{log,images,nodes}
"$directory/machine.sh" remember
"$directory/network.sh" up
"$here/image.sh" localhost/pause:1 "$run/images/pause.tar" 65535 "$(command -v busybox)=/busybox" -- /busybox sleep 1000000000
"$directory/control_plane.sh"
for number in $(seq "$count"); do
  "$directory/node.sh" "$number"
  "$directory/volumes.sh" make "n$number"
done
start volumes "$directory/volumes.sh" renew
for number in $(seq "$count"); do
  wait_for 90 "node n$number" kubectl get node "n$number"
  kubectl wait --for=condition=Ready "node/n$number" --timeout=90s > /dev/null
done
wait_for 60 "the default service account" kubectl get serviceaccount default
# Under sudo, give the kubeconfig to the calling user.
chown "${SUDO_UID:-0}:${SUDO_GID:-0}" "$KUBECONFIG"
touch "$run/up"
say "ready in $((SECONDS - began)) s: $count node(s), Kubernetes $(kubeadm version -o short)"
