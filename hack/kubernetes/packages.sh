#!/usr/bin/env bash
# Installs those of the named Debian or Ubuntu packages that are missing.
# Usage: packages.sh [package...]. Without arguments, installs everything that a cluster and its images need.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

wanted=("$@")
if ((!${#wanted[@]})); then
  wanted=(build-essential python3 skopeo umoci busybox-static ca-certificates)
  has_docker || wanted+=(containerd runc containernetworking-plugins conntrack iptables nftables socat iproute2 procps)
fi
missing=()
for package in "${wanted[@]}"; do
  dpkg-query -W -f '${Status}' "$package" 2> /dev/null | grep -q 'install ok installed' || missing+=("$package")
done
((${#missing[@]})) || exit 0

say "installing ${missing[*]}"
as_root apt-get update -q
as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "${missing[@]}"
