#!/usr/bin/env bash
# Makes Cargo rebuild Milena's own crates if another checkout used the target directory last.
#
# All checkouts share one target directory, so that the dependencies are compiled once. Cargo compares only relative paths and
# modification times. Without this script, it would run the code of the other checkout if that was built more recently.
# Usage: checkout.sh TARGET_DIRECTORY
set -euo pipefail

target=${1:?usage: checkout.sh TARGET_DIRECTORY}
checkout=$(cd "$(dirname "$0")/.." && pwd -P)
marker=$target/checkout

[[ ! -f $marker || $(< "$marker") != "$checkout" ]] || exit 0
mkdir -p "$target"
rm -rf "$target"/{*,*/*}/.fingerprint/milena-*
echo "$checkout" > "$marker"
