#!/usr/bin/env bash
# Unpacks the image for compose files and starts it the way Testcontainers and Quarkus do.
# Usage: check.sh BINARY [name of a case in starters.sh...]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

binary=$1
shift
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
strip -o "$work/milena" "$binary"
"$here/../../packaging/image/rootfs.sh" "$work/root" "$work/milena"
"$here/starters.sh" "$work/root" "$@"
