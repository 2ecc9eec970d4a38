#!/usr/bin/env bash
# Puts the jars, the Go program in keda/ and the distribution's PostgreSQL into the cache. It is fast when nothing has changed.
set -euo pipefail
ecosystem=$(cd "$(dirname "$0")" && pwd)
source "$ecosystem/../../hack/kubernetes/paths.sh"
target=${XDG_CACHE_HOME:-$HOME/.cache}/milena

# Sets `major` to the distribution's version of PostgreSQL, and downloads its packages.
download_postgresql() {
  major=$(apt-cache show --no-all-versions postgresql | sed -nE 's/^Depends:.* postgresql-([0-9]+).*/\1/p') &&
    apt-get download "postgresql-$major" "postgresql-client-$major"
}

# Installing the packages would start a server on this machine.
unpack_postgresql() (
  echo "ecosystem: fetching PostgreSQL"
  rm -rf "$target/postgresql"
  mkdir -p "$target/postgresql"
  cd "$target/postgresql"
  if ! download_postgresql > /dev/null 2>&1; then
    as_root apt-get update -q > /dev/null
    download_postgresql > /dev/null
  fi
  for package in *.deb; do
    dpkg-deb -x "$package" .
    # Only the JIT compiler needs LLVM, and the tests disable it.
    dpkg-deb -f "$package" Depends | tr , '\n' | awk '$1 ~ /^lib/ && $1 !~ /llvm/ { print $1 }' >> libraries
    rm "$package"
  done
  ln -s "usr/lib/postgresql/$major/bin" bin
)

"$ecosystem/../kafka/install.sh" ecosystem
"$ecosystem/../kafka/install.sh" debezium
[[ -x $target/postgresql/bin/postgres ]] || unpack_postgresql
mapfile -t libraries < <(sort -u "$target/postgresql/libraries")
"$ecosystem/../../hack/kubernetes/packages.sh" tzdata "${libraries[@]}"
cd "$ecosystem/keda"
CGO_ENABLED=0 go build -trimpath -buildvcs=false -o "$target/keda/client" .
