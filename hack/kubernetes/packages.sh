#!/usr/bin/env bash
# Installs those of the named Debian or Ubuntu packages that are missing. It never removes a package, so all scripts use it.
# Usage: packages.sh [package...]. Without arguments, installs everything that a cluster and its images need.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

wanted=("$@")
if ((!${#wanted[@]})); then
  check_docker
  wanted=(build-essential python3 skopeo umoci busybox-static ca-certificates)
  has_docker || wanted+=(containerd runc containernetworking-plugins conntrack iptables nftables socat iproute2 procps)
fi
missing=()
for package in "${wanted[@]}"; do
  # The two packages of BusyBox conflict, and the images work with either.
  [[ $package != busybox-static ]] || ! is_installed busybox || continue
  is_installed "$package" || missing+=("$package")
done
((${#missing[@]})) || exit 0

say "installing ${missing[*]}"
as_root apt-get update -q
# Without a terminal, Ubuntu's needrestart would restart the machine's services.
as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -q -y --no-remove --no-install-recommends "${missing[@]}" ||
  die "cannot install ${missing[*]}. If apt has to remove a package for that, decide yourself: sudo apt-get install ${missing[*]}"
