#!/usr/bin/env bash
# Installs the packages into empty directories and smoke-tests each: starts a broker, creates a topic, sends a record.
# Usage: check.sh BINARY, where BINARY is the program `milena`
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

binary=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The default level needs a minute for an unoptimised binary.
DPKG_DEB_COMPRESSOR_LEVEL=0 "$here/../../packaging/linux/build.sh" "$binary" "$work/packages"

# Runs in a separate network namespace, where the configured ports are free. `$at` runs a command in the installation.
main_job() {
  local log=$work/log status=0
  ip link set lo up
  $at "$@" > "$log" 2>&1 &
  local broker=$!
  $at milena ready --wait 60 || { cat "$log"; return 1; }
  $at kafka-topics.sh --bootstrap-server localhost:9092 --create --topic hello
  echo world | $at kafka-console-producer --bootstrap-server localhost:9092 --topic hello
  $at kafka-console-consumer.sh --bootstrap-server localhost:9092 --topic hello --from-beginning --max-messages 1 | grep -qx world
  kill "$broker"
  wait "$broker" || status=$?
  grep -q 'broker stopped' "$log" || { cat "$log"; return 1; }
  return "$status"
}
export -f main_job
export work

echo "packages: the glibc version"
glibc=$here/../../packaging/linux/glibc.sh
echo 'GLIBC_2.36 { global: f; };' > "$work/versions"
cc -shared -x c - -Wl,--version-script="$work/versions" -o "$work/new.so" <<< 'void f(void) {}'
cc -x c - -x none "$work/new.so" -o "$work/new" <<< 'void f(void); int main(void) { f(); }'
if needed=$("$glibc" "$work/new" 2> /dev/null); then echo "glibc.sh accepted glibc $needed" >&2; exit 1; fi
# Releases are built on Debian 12, which has glibc 2.36.
[[ $(getconf GNU_LIBC_VERSION) != "glibc 2.36" ]] || "$glibc" "$binary"

echo "packages: the tar file"
mkdir "$work/tar"
tar -C "$work/tar" -xzf "$work"/packages/*.tar.gz
cd "$work"/tar/milena-*
export at="env -i PATH=$PWD/bin"
unshare --net bash -euo pipefail -c 'main_job kafka-server-start.sh config/server.properties'

echo "packages: the first page of the documentation"
page=$(sed -n '/^## A first record/,/^## /p' "$here/../../README.md" | sed -n '/^```console/,/^```/p' | sed '1d;$d')
# Skips the install step because the binary exists. The broker's log is interleaved with the command output.
commands=$(sed -n 's/^\$ //p' <<< "$page" | grep -v '^cargo install')
(cd "$work" && PATH=$work/bin:$PATH && mkdir bin && ln -s "$binary" bin/milena \
  && unshare --net bash -mc "ip link set lo up; $commands") > "$work/log" 2>&1 || { cat "$work/log" >&2; exit 1; }
grep -v '^\$ ' <<< "$page" | while read -r line; do
  grep -qxF "$line" "$work/log" || { echo "the output lacks the README.md line '$line':"; cat "$work/log"; exit 1; } >&2
done

echo "packages: the Debian package"
cd "$work"
# The root file system contains only the packages in `Depends`.
"$here/../../hack/kubernetes/rootfs.sh" "$work/root" 1000 "$binary=/unused"
rm "$work/root/unused"
dpkg-deb -x "$work"/packages/*.deb "$work/root"
mkdir -p "$work"/root/{dev,var/lib/milena}
echo "127.0.0.1 localhost $(hostname)" > "$work/root/etc/hosts"
export at="env -i PATH=/usr/bin $(command -v chroot) $work/root"
command=$(sed -n 's/^ExecStart=//p' "$work/root/usr/lib/systemd/system/milena.service")
unshare --net bash -euo pipefail -c "main_job $command"

echo "packages: the service without log.dirs"
sed -i '/^log\.dirs=/d' "$work/root/etc/milena/server.properties"
rm -r "$work/root/var/lib/milena/data"
at="env -i PATH=/usr/bin $(sed -n 's/^Environment=//p' "$work/root/usr/lib/systemd/system/milena.service") $(command -v chroot) $work/root"
unshare --net bash -euo pipefail -c "main_job $command"
[[ -d $work/root/var/lib/milena/data/hello-0 ]] || { echo "the records are not in /var/lib/milena/data" >&2; exit 1; }

echo "packages: the maintainer scripts"
dpkg-deb --control "$work"/packages/*.deb "$work/control"
mkdir "$work/mocks"
for mock in systemctl deb-systemd-invoke; do
  printf '#!/bin/sh\nprintf "%%s;" "$*"\n' > "$work/mocks/$mock"
  chmod +x "$work/mocks/$mock"
done
# Usage: expect_calls CALLS SCRIPT ARGUMENT... The PATH has only the mocks, so any other program, such as rm, fails the test.
expect_calls() {
  local calls
  calls=$(env -i PATH="$work/mocks" "$work/control/$2" "${@:3}" 2>&1) || calls+=" and failed"
  [ "$calls" = "$1" ] || { echo "${*:2} called '$calls' instead of '$1'" >&2; return 1; }
}
# Runs in a separate mount namespace, where /run shows first a machine without systemd and then one with it.
maintainer_job() {
  mount --no-mtab -t tmpfs tmpfs /run
  expect_calls "" postinst configure 0.1.0
  expect_calls "" prerm remove
  expect_calls "" postrm remove
  mkdir -p /run/systemd/system
  expect_calls "daemon-reload;" postinst configure ""
  expect_calls "" prerm upgrade 0.2.0
  expect_calls "" postrm upgrade 0.2.0
  expect_calls "daemon-reload;try-restart milena.service;" postinst configure 0.1.0
  expect_calls "stop milena.service;disable milena.service;" prerm remove
  expect_calls "daemon-reload;" postrm remove
  expect_calls "" postrm purge
}
export -f expect_calls maintainer_job
unshare --mount bash -euo pipefail -c maintainer_job

echo "packages: the chart"
version=$("$binary" version | cut -d ' ' -f 2)
registry=registry.example.com/milena
# The mocks replace the two commands that reach a registry. A newer distribution cannot publish.
if "$glibc" "$binary" &> /dev/null; then
  (
    skopeo() { echo "${*: -1}"; }
    helm() { if [[ $1 == push ]]; then echo "$3"; else command helm "$@" > /dev/null; fi; }
    export -f skopeo helm
    "$here/../../packaging/publish.sh" "$work/packages" "$work/images" registry.example.com/Milena > "$work/pushed"
  )
  printf '%s\n' "docker://$registry/"{milena-broker,milena-operator,kafka}":$version" "oci://$registry/charts" | diff - "$work/pushed"
  helm template installed "$work/packages/milena-$version.tgz" | grep -oE '[^ "]+/milena-(broker|operator):[^ "]+' | sort -u \
    | diff <(printf '%s\n' "$registry/milena-"{broker,operator}":$version") -
fi
helm package "$here/../../charts/milena" --destination "$work/packages" > /dev/null
helm template installed "$work/packages/milena-$version.tgz" > /dev/null
