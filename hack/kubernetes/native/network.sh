#!/usr/bin/env bash
# Creates or removes the bridge that connects pods, Services and the control plane. Service addresses are routed to it, so that
# their packets never leave the machine.
set -euo pipefail
source "$(dirname "$0")/settings.sh"

# remove_chains FAMILY TABLE: removes the kubelet's chains and the jumps to them.
remove_chains() {
  local command=iptables
  [[ $1 == ip ]] || command=ip6tables
  "$command-save" -t "$2" 2> /dev/null | grep -v KUBE- | "$command-restore" -T "$2" 2> /dev/null || true
}

case $1 in
  up)
    nft list tables 2> /dev/null > "$run/tables"
    echo 1 > /proc/sys/net/ipv4/ip_forward
    ip link show "$bridge" > /dev/null 2>&1 || ip link add "$bridge" type bridge
    # Without a fixed MAC address, a bridge uses that of one of its ports and changes it as pods are added and removed. Pods that
    # cached the old address could then reach neither DNS nor the API server until their next ARP request.
    ip link set "$bridge" address "$bridge_address"
    ip address replace "$address/16" dev "$bridge"
    ip link set "$bridge" up
    ip route replace "$services" dev "$bridge"
    ;;
  down)
    ip link delete "$bridge" 2> /dev/null || true
    # Delete kube-proxy's table and the kubelet's iptables entries. Tables that existed before are kept.
    nft list tables 2> /dev/null | { grep -E '^table ip6? (kube-proxy|filter|mangle|nat)$' || true; } | while read -r _ family table; do
      if grep -qx "table $family $table" "$run/tables" 2> /dev/null; then
        remove_chains "$family" "$table"
      else
        nft delete table "$family" "$table"
      fi
    done
    ;;
esac
