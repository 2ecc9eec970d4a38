#!/usr/bin/env bash
# Installs Chromium, and what drives it, at the versions of the lock file; quick when nothing changed.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
target=${XDG_CACHE_HOME:-$HOME/.cache}/milena/console
command -v chromium > /dev/null || "$here/../../hack/kubernetes/packages.sh" chromium
if ! cmp --silent "$here/package-lock.json" "$target/installed.json"; then
  echo "console: installing playwright-core and axe-core"
  mkdir -p "$target"
  cp "$here/package.json" "$here/package-lock.json" "$target/"
  npm ci --prefix "$target" --silent --no-audit --no-fund
  cp "$here/package-lock.json" "$target/installed.json"
fi
