#!/usr/bin/env bash
# Puts Debian's prometheus and promtool into the cache. Installing the package would start a server on this machine.
set -euo pipefail
source "$(dirname "$0")/../../hack/kubernetes/paths.sh"

# The tests render the chart.
[[ -x $bin/helm ]] || "$here/tools.sh" clients

target=${XDG_CACHE_HOME:-$HOME/.cache}/milena/prometheus
[[ ! -x $target/promtool ]] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
echo "monitoring: fetching Debian's prometheus"
cd "$work"
if ! apt-get download prometheus > /dev/null 2>&1; then
  as_root apt-get update -q > /dev/null
  apt-get download prometheus > /dev/null
fi
dpkg-deb -x prometheus_*.deb .
mkdir -p "$target"
install usr/bin/prometheus usr/bin/promtool "$target"
