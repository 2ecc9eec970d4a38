#!/usr/bin/env bash
# Runs a local command with the DNS of the native cluster: `inside.sh kcat -b demo-bootstrap.truck-gps.svc:9092 -L`. Service
# addresses are already routed on this machine, but only the cluster DNS resolves their names. With kind, whose nodes are
# containers, run clients in a pod instead.
set -euo pipefail
source "$(dirname "$0")/native/settings.sh"

(($#)) || die "usage: inside.sh COMMAND..."
[[ -f $run/pid/coredns ]] || die "the native cluster is not up"
# Commands that are running still read the file.
[[ -s $run/resolv.conf ]] || printf 'nameserver %s\nsearch svc.cluster.local cluster.local\noptions ndots:5\n' "$dns" > "$run/resolv.conf"
# shellcheck disable=SC2016
exec unshare --mount bash -c 'mount --bind "$0" /etc/resolv.conf && exec "$@"' "$run/resolv.conf" "$@"
