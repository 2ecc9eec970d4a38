#!/usr/bin/env bash
# Starts or removes the cluster with kind, if Docker is available. It has one node, or NODES nodes in separate zones.
# Usage: kind.sh up | kind.sh down
set -euo pipefail
source "$(dirname "$0")/paths.sh"

nodes() {
  local number
  for number in $(seq "${NODES:-1}"); do
    printf -- '- {role: %s, labels: {topology.kubernetes.io/zone: z%s}}\n' \
      "$([[ $number -eq 1 ]] && echo control-plane || echo worker)" "$number"
  done
}

containers() { kind get nodes --name "$(< "$kind_record")"; }

remove() {
  ! uses_kind || kind delete cluster --name "$(< "$kind_record")"
  rm -rf "${run:?}"
}

create() {
  mkdir -p "$run"
  # The random part keeps the name from matching a cluster of the user or of another cache directory.
  printf 'milena-%04x%04x\n' "$RANDOM" "$RANDOM" > "$kind_record"
  printf 'kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nnodes:\n%s\n' "$(nodes)" |
    kind create cluster --name "$(< "$kind_record")" --kubeconfig "$KUBECONFIG" --config - --wait 180s
  # Allow pods on the control plane node, as in the native cluster.
  kubectl taint nodes --all node-role.kubernetes.io/control-plane- > /dev/null 2>&1 || true
  touch "$run/up"
}

# Starts the containers that are stopped, for example after a reboot.
resume() {
  docker start "$@" > /dev/null &&
    kind export kubeconfig --name "$(< "$kind_record")" --kubeconfig "$KUBECONFIG" > /dev/null &&
    (wait_for 180 "the nodes" kubectl wait --for=condition=Ready nodes --all --timeout=10s)
}

case $1 in
  up)
    names=''
    [[ ! -f $run/up ]] || names=$(containers)
    if [[ $(wc -w <<< "$names") -eq ${NODES:-1} ]]; then
      # shellcheck disable=SC2086
      resume $names || die "the kind cluster does not start. Create a new one: make kubernetes-down kubernetes"
    else
      remove
      create
    fi
    ;;
  down) remove ;;
esac
