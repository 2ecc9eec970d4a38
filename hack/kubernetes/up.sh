#!/usr/bin/env bash
# A real Kubernetes: kind where Docker answers, else as host processes. Returns at once when it is up already.
# NODES=3 gives three nodes in three zones.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

"$here/packages.sh"
"$here/progress.py" Kubernetes="$here/tools.sh"
if has_docker; then
  "$here/kind.sh" up
else
  as_root "$here/native/up.sh"
fi
say "KUBECONFIG=$KUBECONFIG"
