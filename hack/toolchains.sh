#!/usr/bin/env bash
# Checks that Rust and a new enough Go are installed, so that a long build does not fail near its end.
set -euo pipefail

for tool in cargo go; do
  command -v "$tool" > /dev/null || { echo "setup: $tool is needed and is not a package: install Rust and Go first" >&2; exit 1; }
done
# In a module, Go 1.21 and newer download the toolchain that the module requires.
module=$(dirname "$0")/../examples/truck_gps
go_required=$(sed -n 's/^go //p' "$module/go.mod")
go_found=$(cd "$module" && go env GOVERSION)
if ! printf '%s\n' "$go_required" "${go_found#go}" | sort --version-sort --check=quiet; then
  echo "setup: Go $go_required or newer is needed, but this is $go_found" >&2
  exit 1
fi
