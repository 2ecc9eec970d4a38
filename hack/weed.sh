#!/usr/bin/env bash
# Prints the path of `weed`, the program of the S3 server SeaweedFS. Installs it into the cache if it is not on the PATH.
# Fails if micromamba is missing too. With SKIP_S3=1, it prints no path, and its callers skip the tests that need the server.
set -euo pipefail

version=4.18
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/milena/tools/seaweedfs-$version

if [[ ${SKIP_S3:-} == 1 ]]; then
  echo "skipped: the tests that need an S3 server, because SKIP_S3=1" >&2
  exit
fi
if command -v weed; then
  exit
fi
if [[ ! -x $prefix/bin/weed ]]; then
  if ! command -v micromamba > /dev/null; then
    echo "the S3 tests need weed (SeaweedFS) or micromamba on the PATH: install one of them, or set SKIP_S3=1 to skip the tests" >&2
    exit 1
  fi
  micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "seaweedfs=$version" >&2
fi
echo "$prefix/bin/weed"
