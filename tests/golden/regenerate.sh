#!/usr/bin/env bash
# Regenerates the message declarations and the golden vectors from the jars of Apache Kafka.
#
# usage: tests/golden/regenerate.sh [--check]     --check only compares with the committed files
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
libs=${XDG_CACHE_HOME:-$HOME/.cache}/milena/kafka/libs

"$here/print_messages.py" "$libs" "$@"
if [[ ${1:-} == --check ]]; then
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  java -cp "$libs/*" "$here/Golden.java" "$scratch"
  java -cp "$libs/*" "$here/PartitionChanges.java" "$scratch"
  diff -r "$scratch" "$here/vectors"
else
  rm -rf "$here/vectors"
  java -cp "$libs/*" "$here/Golden.java" "$here/vectors"
  java -cp "$libs/*" "$here/PartitionChanges.java" "$here/vectors"
fi
