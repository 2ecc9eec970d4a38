#!/usr/bin/env bash
# Runs a pinned development tool, and installs it into the cache first if it is missing.
# conda-forge has binaries of all but cargo-mutants; without micromamba the tool is compiled.
# Usage: tool.sh actionlint|cargo-deny|cargo-mutants|cargo-nextest [ARGUMENT...]
set -euo pipefail

declare -A version_of=([actionlint]=1.7.12 [cargo-deny]=0.19.0 [cargo-mutants]=27.1.0 [cargo-nextest]=0.9.132)
name=$1
version=${version_of[$name]}
tools=${XDG_CACHE_HOME:-$HOME/.cache}/milena/tools
prefix=$tools/$name-$version

download() {
  [[ $name != cargo-mutants ]] && command -v micromamba > /dev/null &&
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$name=$version"
}

compile() {
  echo "compiling $name $version, which takes several minutes" >&2
  case $name in
    actionlint) GOBIN=$prefix/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$version" ;;
    *) env -u CARGO_TARGET_DIR cargo install --quiet --locked --debug --root "$prefix" "$name@$version" ;;
  esac
}

[[ -x $prefix/bin/$name ]] || download || compile
# cargo-mutants runs nextest.
[[ $name != cargo-mutants ]] || PATH=$tools/cargo-nextest-${version_of[cargo-nextest]}/bin:$PATH
exec "$prefix/bin/$name" "${@:2}"
