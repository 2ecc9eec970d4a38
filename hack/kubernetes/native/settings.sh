# Sourced by the native scripts. Defines addresses, process helpers and node settings.
# shellcheck shell=bash disable=SC2034

source "$(dirname "${BASH_SOURCE[0]}")/../paths.sh"

bridge=milena0
bridge_address=0a:58:0a:f4:00:01
# The API server, DNS and all kubelets listen on the bridge's address, not on an external interface.
address=10.244.0.1
pods=10.244.0.0/16
services=10.96.0.0/16
dns=$address
nodes_max=4
volumes_per_node=16
# Number of volumes with the storage class `spare`.
spare_volumes_per_node=6
volume_size=20Gi

# Prints the start time of a process, in ticks since boot, and the boot id. A PID can be reused, but never with the same start
# time and boot id.
birth() {
  local stat
  stat=$(cat "/proc/$1/stat" 2> /dev/null) || return 1
  stat=${stat##*) }
  # The first field is now the process state. Z and X mean that the process has exited.
  [[ $stat != [ZX]* ]] || return 1
  echo "$(cut -d ' ' -f 20 <<< "$stat") $(cat /proc/sys/kernel/random/boot_id)"
}

# start NAME COMMAND...: starts a process that outlives this shell, and records its log, PID and start time.
start() {
  local name=$1
  shift
  mkdir -p "$run/log" "$run/pid"
  setsid nohup "$@" > "$run/log/$name.log" 2>&1 < /dev/null 9>&- &
  printf '%s\n' $! "$(birth $!)" > "$run/pid/$name"
}

process_id() { head -n 1 "$run/pid/$1"; }
alive() {
  local born
  [[ -f $run/pid/$1 ]] && born=$(birth "$(process_id "$1")") && [[ $born == "$(tail -n 1 "$run/pid/$1")" ]]
}
has_ended() { ! alive "$1"; }

# stop NAME: sends SIGTERM to the process group, waits up to three seconds, then sends SIGKILL.
stop() {
  alive "$1" || return 0
  kill -- "-$(process_id "$1")" 2> /dev/null || true
  for _ in {1..30}; do
    alive "$1" || return 0
    sleep 0.1
  done
  kill -9 -- "-$(process_id "$1")" 2> /dev/null || true
  wait_for 60 "the end of $1" has_ended "$1"
}

# Directories outside $run that the kubelet, containerd and CNI create. Their paths are not configurable.
machine_directories=(/var/lib/cni /var/lib/kubelet /usr/libexec/kubernetes /run/containerd /var/log/containers)
# Kernel settings that the kubelet and the network setup change, with their new values.
declare -A kernel_settings=([net/ipv4/ip_forward]=1 [vm/overcommit_memory]=1 [vm/panic_on_oom]=0 [kernel/panic]=10
  [kernel/panic_on_oops]=1 [kernel/keys/root_maxkeys]=1000000 [kernel/keys/root_maxbytes]=25000000)
# The state of the machine before up.sh. It is written after all names were found unused, and before the first change.
before=$run/before

# Succeeds if up.sh created the bridge, kube-proxy's tables and the nodes' cgroups. After a reboot, their names prove nothing.
owns_kernel_state() { [[ -f $before/boot && $(< "$before/boot") == "$(< /proc/sys/kernel/random/boot_id)" ]]; }

# Lists the nodes that were started.
nodes() { ls "$run/nodes" 2> /dev/null || true; }

ctr_of() { ctr -a "$run/nodes/$1/containerd.sock" -n k8s.io "${@:2}"; }
