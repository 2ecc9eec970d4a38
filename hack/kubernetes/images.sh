#!/usr/bin/env bash
# Builds image archives of the broker, the operator and the example. If a cluster is running, loads them into every node.
# Usage: images.sh BINARIES ARCHIVES (directories) [all], where `all` adds the image for compose files
set -euo pipefail
source "$(dirname "$0")/paths.sh"

binaries=$1 archives=$2
"$here/packages.sh" skopeo umoci busybox-static ca-certificates binutils
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Debug information makes up most of the size of a quick build.
for name in milena milena-operator; do strip --strip-debug -o "$work/$name" "$binaries/$name"; done
(cd "$here/../../examples/truck_gps" && quick_go build -ldflags '-s -w' -o "$work/truck-gps" .)

mkdir -p "$archives"
for package in milena-tools milena-operator; do
  (cd "$here/../.." && packaging/linux/sbom.py "$package") > "$work/$package.json"
done
sbom=/usr/share/doc/milena/sbom.cdx.json
image() { "$here/image.sh" "localhost/$1:dev" "$archives/$1.tar" 10001 "${@:2}" -- "/usr/bin/$1"; }
# The broker and the tools are one binary, so that `kubectl exec POD -- kafka-topics` works.
mapfile -t links < <("$work/milena" names | sed 's|.*|@milena=/usr/bin/&|')
image milena-broker "$work/milena=/usr/bin/milena" "$work/milena-tools.json=$sbom" "${links[@]}"
image milena-operator "$work/milena-operator=/usr/bin/milena-operator" "$work/milena-operator.json=$sbom"
image truck-gps "$work/truck-gps=/usr/bin/truck-gps"
if [[ ${3:-} == all ]]; then
  version=$("$work/milena" version | cut -d ' ' -f 2)
  "$here/../../packaging/image/build.sh" "$work/milena" "$archives/kafka.tar" "localhost/milena/kafka:$version"
  say "image for compose files and tests: $archives/kafka.tar"
fi
say "images: $archives/{milena-broker,milena-operator,truck-gps}.tar"
if cluster_runs; then
  "$here/load.sh" "$archives"/{milena-broker,milena-operator,truck-gps}.tar
  say "images loaded into the cluster"
fi
