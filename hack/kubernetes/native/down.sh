#!/usr/bin/env bash
# Removes every process, container, mount, bridge, rule, route, cgroup and file of the native Kubernetes.
# If a step fails, $run stays, so that the next call can finish.
set -euo pipefail
source "$(dirname "$0")/settings.sh"
directory=$(cd "$(dirname "$0")" && pwd)

[[ -d $run ]] || exit 0

# Containers outlive the kubelet and containerd, so remove them while containerd is still running.
remove_containers() {
  local node=$1 task container
  alive "containerd-$node" || return 0
  for task in $(ctr_of "$node" tasks list -q 2> /dev/null); do
    ctr_of "$node" tasks kill -s 9 "$task" > /dev/null 2>&1 || true
  done
  for _ in {1..50}; do
    local tasks
    tasks=$(ctr_of "$node" tasks list -q 2> /dev/null || true)
    [[ -n $tasks ]] || break
    for task in $tasks; do ctr_of "$node" tasks delete "$task" > /dev/null 2>&1 || true; done
    sleep 0.1
  done
  for container in $(ctr_of "$node" containers list -q 2> /dev/null); do
    ctr_of "$node" containers delete "$container" > /dev/null 2>&1 || true
  done
}

# The following steps succeed when nothing is left to remove, and are repeated until then.

# Kills the shims whose task has already ended. They are identified by the address of this cluster's containerd.
end_shims() {
  local process words status=0
  for process in /proc/[0-9]*; do
    mapfile -d '' words 2> /dev/null < "$process/cmdline" || continue
    [[ ${words[0]:-} == *containerd-shim* && ${words[*]} == *" -address $run/nodes/"* ]] || continue
    kill -9 "${process#/proc/}"
    status=1
  done
  return "$status"
}

# A mount that stayed would expose its source, such as a pod's hostPath, to the removal of $run.
unmount_all() {
  local mounts mount real status=0
  real=$(realpath "$run") && mounts=$(findmnt --raw --noheadings --output TARGET | sort -r) || return 1
  while read -r mount; do
    printf -v mount %b "$mount"
    [[ $mount == "$real"/* ]] || continue
    umount -l "$mount"
    status=1
  done <<< "$mounts"
  return "$status"
}

# Removes the cgroups of the nodes. If containerd crashed earlier, they may still contain container processes.
remove_cgroups() {
  local node root process status=0
  for node in $(nodes); do
    for root in /sys/fs/cgroup /sys/fs/cgroup/*; do
      [[ -d $root/$node ]] || continue
      for process in $(find "$root/$node" -name cgroup.procs -exec cat {} +); do kill -9 "$process"; done
      find "$root/$node" -depth -type d -exec rmdir {} +
      status=1
    done
  done
  return "$status"
}

rm -f "$run/up"
stop volumes
for node in $(nodes); do stop "kubelet-$node"; done
for node in $(nodes); do remove_containers "$node"; done
for name in kube-proxy coredns kube-scheduler kube-controller-manager kube-apiserver etcd; do stop "$name"; done
for node in $(nodes); do stop "containerd-$node"; done
wait_for 60 "the end of containerd's shims" end_shims
! owns_kernel_state || wait_for 60 "the removal of the nodes' cgroups" remove_cgroups
wait_for 10 "the removal of the mounts in $run" unmount_all
! owns_kernel_state || "$directory/network.sh" down
"$directory/machine.sh" restore
rm -rf "${run:?}"
say "removed"
