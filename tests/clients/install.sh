#!/usr/bin/env bash
# Installs the test clients into the cache, at the versions in the lock files. It is fast when nothing has changed.
# kcat is a Debian package. The Java client and tools are in the jars that tests/kafka/install.sh has downloaded.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
target=${XDG_CACHE_HOME:-$HOME/.cache}/milena/clients
mkdir -p "$target"

# Runs `install_NAME` unless it has already run for the same contents of the given files.
once() {
  local name=$1 stamp=$target/$1.stamp sum
  shift
  sum=$(cat "$@" | sha256sum)
  if [[ -f $stamp && $(< "$stamp") == "$sum" ]]; then
    return
  fi
  echo "clients: installing for $name"
  "install_$name"
  echo "$sum" > "$stamp"
}

install_python() {
  rm -rf "$target/venv"
  python3 -m venv "$target/venv"
  "$target/venv/bin/pip" install -q --disable-pip-version-check -r "$here/python/requirements.txt"
}

install_node() {
  mkdir -p "$target/node"
  cp "$here/node/package.json" "$here/node/package-lock.json" "$target/node/"
  npm ci --prefix "$target/node" --silent --no-audit --no-fund
}

install_go() {
  (cd "$here/go" && CGO_ENABLED=0 go build -trimpath -o "$target/franz" .)
}

install_java() {
  javac -d "$target/java" -cp "$target/../kafka/libs/*" "$here"/java/*
}

command -v kcat > /dev/null || "$here/../../hack/kubernetes/packages.sh" kcat
once python "$here/python/requirements.txt"
once node "$here/node/package-lock.json"
once go "$here"/go/*
once java "$here"/java/* "$here/../kafka/pom.xml"
