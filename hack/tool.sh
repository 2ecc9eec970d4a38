#!/usr/bin/env bash
# Runs a pinned development tool, and installs it into the cache first if it is missing.
# conda-forge has binaries; without micromamba the tool is compiled.
# Usage: tool.sh actionlint|cargo-deny|cargo-nextest [ARGUMENT...]
set -euo pipefail

declare -A version_of=([actionlint]=1.7.12 [cargo-deny]=0.19.0 [cargo-nextest]=0.9.132)
name=$1
version=${version_of[$name]}
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/milena/tools/$name-$version

download() {
  command -v micromamba > /dev/null &&
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$name=$version"
}

compile() {
  case $name in
    actionlint) GOBIN=$prefix/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$version" ;;
    *) env -u CARGO_TARGET_DIR cargo install --quiet --locked --debug --root "$prefix" "$name@$version" ;;
  esac
}

[[ -x $prefix/bin/$name ]] || download || compile
exec "$prefix/bin/$name" "${@:2}"
