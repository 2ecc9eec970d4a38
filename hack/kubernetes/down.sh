#!/usr/bin/env bash
# Removes everything that up.sh created, and nothing else. The built tools stay in the cache.
set -euo pipefail
source "$(dirname "$0")/paths.sh"

if uses_kind; then
  check_docker
  "$here/kind.sh" down
elif [[ -d $run ]]; then
  as_root "$here/native/down.sh"
fi
