#!/usr/bin/env bash
# Builds packages for machines without Kubernetes: a tar file for any Linux, and a package for Debian and Ubuntu.
# Usage: build.sh BINARY DIRECTORY, where BINARY is the program `milena`
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

binary=$(realpath "$1")
mkdir -p "$2"
target=$(cd "$2" && pwd)
version=$("$binary" version | cut -d ' ' -f 2)
architecture=$(dpkg --print-architecture)
# A package that needs a newer glibc is still useful on the machine that built it. Only `make publish` rejects it.
libc=$("$here/glibc.sh" "$binary") || [[ -n $libc ]]
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Creates a link for every tool name, with and without `.sh`.
link_tools() {
  local tool
  for tool in $("$binary" names); do
    ln -s milena "$1/$tool"
    ln -s milena "$1/$tool.sh"
  done
}

tree=$work/milena-$version
mkdir -p "$tree"/{bin,config}
install "$binary" "$tree/bin/milena"
strip "$tree/bin/milena"
link_tools "$tree/bin"
sed 's|/var/lib/milena/data|./data|' "$here/server.properties" > "$tree/config/server.properties"
(cd "$here/../.." && packaging/linux/sbom.py milena-tools) > "$tree/sbom.cdx.json"
cp "$here/milena.service" "$here/../../LICENSE" "$here/../../README.md" "$here/../../CHANGELOG.md" "$tree"
tar -C "$work" --owner=0 --group=0 --sort=name -czf "$target/milena-$version-linux-$architecture.tar.gz" "milena-$version"

root=$work/deb
mkdir -p "$root"/{DEBIAN,usr/bin,usr/lib/systemd/system,etc/milena,usr/share/doc/milena}
cp -P "$tree/bin/"* "$root/usr/bin"
install -m 644 "$here/milena.service" "$root/usr/lib/systemd/system"
install -m 644 "$here/server.properties" "$root/etc/milena"
install -m 644 "$tree/sbom.cdx.json" "$here/../../README.md" "$here/../../CHANGELOG.md" "$root/usr/share/doc/milena"
install -m 644 "$here/../../LICENSE" "$root/usr/share/doc/milena/copyright"
install -m 755 "$here"/debian/{postinst,prerm,postrm} "$root/DEBIAN"
echo /etc/milena/server.properties > "$root/DEBIAN/conffiles"
cat > "$root/DEBIAN/control" << END
Package: milena
Version: $version
Architecture: $architecture
Maintainer: The Milena project
Section: net
Priority: optional
Depends: libc6 (>= $libc), libgcc-s1
Recommends: ca-certificates
Conflicts: kafka
Installed-Size: $(du -sk "$root" | cut -f 1)
Description: Kafka broker and command-line tools without a JVM
 The broker works with Apache Kafka clients. The tools have Kafka's names and options.
 The service is not started by the installation: systemctl enable --now milena
END
dpkg-deb --root-owner-group --build "$root" "$target/milena_${version}_$architecture.deb" > /dev/null
