#!/usr/bin/env bash
# Prints the path of `weed`, the program of the S3 server SeaweedFS. Installs it into the cache if it is not on the PATH.
# Prints nothing if micromamba is missing too.
set -euo pipefail

version=4.18
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/milena/tools/seaweedfs-$version

if command -v weed; then
  exit
fi
if [[ ! -x $prefix/bin/weed ]]; then
  if ! command -v micromamba > /dev/null; then
    echo "skipping everything that needs an S3 server: neither weed (SeaweedFS) nor micromamba is on the PATH" >&2
    exit 0
  fi
  micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "seaweedfs=$version" >&2
fi
echo "$prefix/bin/weed"
