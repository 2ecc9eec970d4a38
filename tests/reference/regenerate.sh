#!/usr/bin/env bash
# Regenerates kafka.tsv, which records how Apache Kafka describes and validates its config keys.
#
# usage: tests/reference/regenerate.sh [--check]     --check only compares with the committed file
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
libs=${XDG_CACHE_HOME:-$HOME/.cache}/milena/kafka/libs
printed=$(mktemp)
trap 'rm -f "$printed"' EXIT

# Logging is off because rejected values are expected here.
java -Xmx700m -XX:+UseSerialGC -Dlog4j2.level=OFF -cp "$libs/*" "$here/Configurations.java" "$printed"
if [[ ${1:-} == --check ]]; then
  diff "$here/kafka.tsv" "$printed"
else
  cp "$printed" "$here/kafka.tsv"
fi
