#!/usr/bin/env bash
# Creates or removes the bridge that connects pods, Services and the control plane. Service addresses are routed to it, so that
# their packets never leave the machine.
set -euo pipefail
source "$(dirname "$0")/settings.sh"

case $1 in
  up)
    echo 1 > /proc/sys/net/ipv4/ip_forward
    ip link add "$bridge" type bridge
    # Without a fixed MAC address, a bridge uses that of one of its ports and changes it as pods are added and removed. Pods that
    # cached the old address could then reach neither DNS nor the API server until their next ARP request.
    ip link set "$bridge" address "$bridge_address"
    ip address add "$address/16" dev "$bridge"
    ip link set "$bridge" up
    ip route add "$services" dev "$bridge"
    ;;
  down)
    ! ip link show "$bridge" > /dev/null 2>&1 || ip link delete "$bridge"
    [[ -f $run/pid/kube-proxy ]] || exit 0
    for family in ip ip6; do
      ! nft list table "$family" kube-proxy > /dev/null 2>&1 || nft delete table "$family" kube-proxy
    done
    ;;
esac
