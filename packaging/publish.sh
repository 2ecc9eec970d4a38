#!/usr/bin/env bash
# Pushes the images and the chart of a release to a registry. The chart's default images become those in that registry.
# Usage: publish.sh PACKAGES IMAGES REGISTRY, with the directories of `make package` and `make images`. Log in first.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

packages=$1 images=$2 registry=${3:?set REGISTRY, for example to registry.example.com/milena}
registry=${registry,,}
version=$(sed -n 's/^version: //p' "$here/../charts/milena/Chart.yaml")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

tar -C "$work" -xzf "$packages/milena-$version"-linux-*.tar.gz
"$here/linux/glibc.sh" "$work/milena-$version/bin/milena" > /dev/null

cp -r "$here/../charts/milena" "$work/chart"
sed -i -E -e "s#localhost/milena-#$registry/milena-#" -e "s#(tag: |milena-broker:|milena-operator., .)dev\b#\1$version#" \
  "$work"/chart/{values.yaml,README.md}
helm package "$work/chart" --destination "$packages"
(cd "$packages" && sha256sum milena[-_]"$version"[-_.]* > SHA256SUMS)

# The chart is last, so that its images exist.
for name in milena-broker milena-operator kafka; do
  skopeo --insecure-policy copy "oci-archive:$images/$name.tar" "docker://$registry/$name:$version"
done
helm push "$packages/milena-$version.tgz" "oci://$registry/charts"
