#!/usr/bin/env bash
# Fetches the jars of Apache Kafka by Maven coordinates (pom.xml) into the cache, once per version of the pom.
# Usage: install.sh [kafka|ecosystem]. kafka is the broker and its tools; ecosystem is the programs that use a broker.
set -euo pipefail
name=${1:-kafka}
here=$(cd "$(dirname "$0")/../$name" && pwd)
target=${XDG_CACHE_HOME:-$HOME/.cache}/milena/$name
stamp=$target/pom.xml

if [[ -f $stamp ]] && cmp -s "$here/pom.xml" "$stamp"; then
  exit 0
fi
echo "$name: fetching the jars of Apache Kafka"
mkdir -p "$target/libs"
mvn -q -B -f "$here/pom.xml" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$target/libs"
cp "$here/pom.xml" "$stamp"
