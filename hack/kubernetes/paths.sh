# Sourced by every script in this directory. Defines paths and shared helper functions.
# shellcheck shell=bash disable=SC2034

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
base=${XDG_CACHE_HOME:-$HOME/.cache}/milena/kubernetes
bin=$base/bin
# Holds all state of a running cluster. down.sh removes this directory.
run=$base/run
# Holds the name of the kind cluster that up.sh created. No other kind cluster is used or deleted.
kind_record=$run/kind
# The scripts must never reach another cluster. Helm's variables would override the kubeconfig.
export KUBECONFIG=$run/kubeconfig
unset "${!HELM_KUBE@}"
export PATH=$bin:$PATH

kubernetes_version=v1.35.6

say() { printf 'kubernetes: %s\n' "$*"; }
die() { printf 'kubernetes: %s\n' "$*" >&2; exit 1; }

# wait_for SECONDS WHAT COMMAND...: polls until the command succeeds.
wait_for() {
  local deadline=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" > /dev/null 2>&1; do
    ((SECONDS < deadline)) || die "gave up waiting for $what"
    sleep 0.2
  done
}

# Takes the cluster lock, which the demo and the end-to-end tests share, and holds it until the script ends.
take_turn() {
  mkdir -p "$base"
  exec 9>> "$base/turn"
  flock --wait 900 9 || die "something else has been using the cluster for 15 minutes ($base/turn)"
}

has_docker() { command -v docker > /dev/null && docker info > /dev/null 2>&1; }

is_installed() { [[ $(dpkg-query -W -f '${Status}' "$1" 2> /dev/null) == *'ok installed'* ]]; }

# Succeeds if Docker's engine is installed, even if it is stopped. The client alone does not count.
has_docker_engine() {
  local package
  for package in docker-ce docker.io docker-desktop moby-engine; do
    ! is_installed "$package" || return 0
  done
  command -v dockerd > /dev/null || [[ -S /run/docker.sock || $(command -v docker) == /snap/* ]]
}

uses_kind() { [[ -s $kind_record ]]; }

# Fails if Docker is installed or has the cluster, but does not answer.
check_docker() {
  local remedy="Start it (sudo systemctl start docker), and check that \`docker info\` works for this user (group docker)."
  ! has_docker || return 0
  ! has_docker_engine || die "Docker is installed but does not answer. $remedy"
  ! uses_kind || die "the cluster runs in Docker, which does not answer. $remedy If Docker was uninstalled, delete $run."
}

# Succeeds if a cluster started by up.sh is running.
cluster_runs() { [[ -f $run/up ]] && kubectl get --raw /readyz --request-timeout=30s > /dev/null 2>&1; }

# quick_go build|list ARGUMENT...: runs Go for fast compilation rather than fast code. Without inlining and debug information,
# compiling takes two thirds of the time. All programs use the same flags, so they share cached packages.
quick_go() {
  local command=$1
  shift
  CGO_ENABLED=0 GOGC=400 go "$command" '-gcflags=all=-l -dwarf=false' "$@"
}

# as_root COMMAND...: runs the command as root, with sudo if needed, and keeps the calling user's directories.
as_root() {
  if [[ $EUID -eq 0 ]]; then
    "$@"
  else
    sudo env PATH="$PATH" HOME="$HOME" XDG_CACHE_HOME="${XDG_CACHE_HOME:-}" NODES="${NODES:-}" "$@"
  fi
}
