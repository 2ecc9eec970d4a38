#!/usr/bin/env bash
# Manages local PersistentVolumes. `make` creates those of a node. `renew` keeps running and recreates released volumes.
# Usage: volumes.sh make NODE | volumes.sh renew
set -euo pipefail
source "$(dirname "$0")/settings.sh"

make_volume() {
  local node=$1 volume=$2 directory=$run/nodes/$1/volumes/$2 class=local
  [[ $volume != *-spare* ]] || class=spare
  mkdir -p "$directory"
  cat <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume, labels: {milena.dev/node: $node}}
spec:
  capacity: {storage: $volume_size}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: $class
  local: {path: $directory}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$node]}]
---
YAML
}

# Watches all volumes and prints their phase, node and name. A deleted volume is printed once more with its last state.
changes() {
  kubectl get persistentvolumes --watch -o \
    jsonpath='{.status.phase}{" "}{.metadata.labels.milena\.dev/node}{" "}{.metadata.name}{"\n"}'
}

is_released() { [[ $(kubectl get persistentvolume "$1" --ignore-not-found -o jsonpath='{.status.phase}') == Released ]]; }

renew() {
  local node=$1 volume=$2
  is_released "$volume" || return 0
  kubectl delete persistentvolume "$volume" --wait=true > /dev/null
  rm -rf "${run:?}/nodes/$node/volumes/$volume"
  make_volume "$node" "$volume" | kubectl apply -f - > /dev/null
  echo "renewed $volume"
}

case $1 in
  make)
    {
      for index in $(seq "$volumes_per_node"); do make_volume "$2" "$2-v$index"; done
      for index in $(seq "$spare_volumes_per_node"); do make_volume "$2" "$2-spare$index"; done
    } | kubectl apply -f - > /dev/null
    ;;
  renew)
    # Restart the watch whenever it ends.
    while sleep 1; do
      changes | while read -r phase node volume; do
        [[ $phase != Released ]] || renew "$node" "$volume" || true
      done || true
    done
    ;;
esac
