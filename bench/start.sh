#!/usr/bin/env bash
# Prints the time from broker start to the first Metadata response, and the memory usage of the idle broker.
# Usage: bench/start.sh path/to/milena-broker [runs]
set -euo pipefail
broker=$(realpath "$1")
runs=${2:-10}
here=$(cd "$(dirname "$0")" && pwd)
exec python3 "$here/start.py" "$broker" "$runs"
