#!/usr/bin/env bash
# Builds the image of packaging/image/rootfs.sh without Docker.
# Usage: build.sh BINARY ARCHIVE NAME:TAG
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

binary=$1 archive=$2 reference=$3
"$here/../../hack/kubernetes/packages.sh" skopeo umoci busybox-static bash-static ca-certificates
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$here/rootfs.sh" "$work/rootfs" "$binary"
umoci init --layout "$work/image" > /dev/null
umoci new --image "$work/image:tag" > /dev/null
umoci insert --rootless --image "$work/image:tag" "$work/rootfs" / > /dev/null
umoci config --image "$work/image:tag" --config.user 1000:0 --clear=config.entrypoint --config.cmd /etc/kafka/docker/run \
  --config.workingdir /home/appuser --config.exposedports 9092 --config.exposedports 9644 --config.volume /var/lib/kafka/data \
  --config.env PATH=/opt/kafka/bin:/usr/bin:/bin:/usr/sbin --config.env SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt \
  --config.env MILENA_ALL_INTERFACES=true \
  --config.exposedports 8080 --config.env MILENA_CONSOLE_LISTEN=:8080 --config.env "MILENA_READY_LINE=$(cat "$here/ready-line")" \
  --config.label "org.opencontainers.image.title=Milena" --config.label "org.opencontainers.image.licenses=Apache-2.0" \
  --config.label "org.opencontainers.image.version=${reference##*:}" > /dev/null
mkdir -p "$(dirname "$archive")"
rm -f "$archive"
skopeo --insecure-policy copy --quiet "oci:$work/image:tag" "oci-archive:$archive:$reference"
"$here/../../hack/kubernetes/docker_manifest.py" "$archive"
