#!/usr/bin/env bash
# Creates the root file system of the image for compose files, scripts and tests. It has the broker and tools under all their
# names, two shells, and the files that other Kafka images have.
# Usage: rootfs.sh DIRECTORY BINARY, where BINARY is the program `milena`
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

root=$1 binary=$2
busybox=$(command -v busybox) bash=$(command -v bash-static)
"$here/../../hack/kubernetes/rootfs.sh" "$root" 1000 "$binary=/usr/bin/milena" "$busybox=/bin/busybox" "$bash=/bin/bash"
cp -R "$here/kafka/." "$root"

for applet in $("$busybox" --list); do
  [[ $applet == busybox || -e $root/bin/$applet ]] || ln -s busybox "$root/bin/$applet"
done
# Scripts call env by its absolute path.
ln -s ../../bin/busybox "$root/usr/bin/env"
rm -f "$root/bin/nc"
ln -s ../usr/bin/milena "$root/bin/nc"

mapfile -t tools < <("$binary" names; echo cub; echo zookeeper-server-start)
for directory in usr/bin opt/kafka/bin opt/bitnami/kafka/bin kafka/bin; do
  mkdir -p "$root/$directory"
  up=$(sed 's|[^/]*|..|g' <<< "$directory")
  for tool in "${tools[@]}"; do
    ln -sf "$up/usr/bin/milena" "$root/$directory/$tool"
    ln -sf "$up/usr/bin/milena" "$root/$directory/$tool.sh"
  done
done

mkdir -p "$root/usr/share/doc/milena"
(cd "$here/../.." && packaging/linux/sbom.py milena-tools) > "$root/usr/share/doc/milena/sbom.cdx.json"

# The broker's user is always in group 0: user 1000 in this image, any user on OpenShift, and 1001 with Bitnami's volumes.
mkdir -p "$root"/{home/appuser,var/lib/kafka/data,etc/kafka/secrets,bitnami/kafka/data,mnt/shared/config,opt/kafka/config,usr/sbin}
chmod -R g=u "$root"/{home/appuser,var/lib/kafka,etc/kafka,etc/confluent,bitnami,mnt,opt,usr/sbin,work}
printf 'root:x:0:0::/:/bin/sh\nappuser:x:1000:0::/home/appuser:/bin/sh\n' > "$root/etc/passwd"
printf 'root:x:0:\n' > "$root/etc/group"
