#!/usr/bin/env bash
# Starts a real Kubernetes: with kind if Docker is available, and as host processes if its engine is not installed.
# Does nothing if it is already up. NODES=3 gives three nodes in three zones.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

"$here/packages.sh"
"$here/progress.py" Kubernetes="$here/tools.sh"
if has_docker; then
  # A native cluster from before Docker's installation uses the same directory.
  uses_kind || "$here/down.sh"
  "$here/kind.sh" up
else
  as_root "$here/native/up.sh"
fi
say "KUBECONFIG=$KUBECONFIG"
