#!/usr/bin/env bash
# Fetches the jars of Apache Kafka by Maven coordinates (pom.xml) into the cache, once per version of the pom.
# Usage: install.sh [kafka|kafka-3.9|kafka-4.1|ecosystem|streams|debezium]. kafka is the broker and its tools, and kafka-X.Y is an
# older release of them. ecosystem is the programs that use a broker. streams is only Kafka Streams, in the release of kafka.
# debezium is a plugin of Kafka Connect.
set -euo pipefail
name=${1:-kafka}
pom=$(< "$(dirname "$0")/pom.xml")
target=${XDG_CACHE_HOME:-$HOME/.cache}/milena/$name
stamp=$target/pom.xml

with_version() {
  sed "s|<kafka.version>[^<]*|<kafka.version>$1|" <<< "$pom"
}

case $name in
  kafka) ;;
  ecosystem) pom=$(< "$(dirname "$0")/../ecosystem/pom.xml") ;;
  debezium) pom=$(< "$(dirname "$0")/../ecosystem/debezium/pom.xml") ;;
  streams) pom=$(sed -E 's/>kafka_2.13</>kafka-streams</; />kafka-(tools|shell)</d' <<< "$pom") ;;
  kafka-3.9) pom=$(with_version 3.9.1) ;;
  kafka-4.1) pom=$(with_version 4.1.1) ;;
  *) echo "install.sh: unknown name $name" >&2; exit 2 ;;
esac
# Parallel make targets can need the same jars.
mkdir -p "$target"
exec 9< "$target"
flock 9
if [[ -f $stamp && $(< "$stamp") == "$pom" ]]; then
  exit 0
fi
echo "$name: fetching the jars"
# The jars of another version must not stay on the class path.
rm -rf "$stamp" "$target/libs"
mkdir -p "$target/libs"
echo "$pom" > "$stamp.new"
# Without slf4j-reload4j, Kafka 3.9 logs through Log4j 2 like the later releases.
mvn -q -B -f "$stamp.new" dependency:copy-dependencies -DincludeScope=runtime -DexcludeArtifactIds=slf4j-reload4j \
  -DoutputDirectory="$target/libs"
mv "$stamp.new" "$stamp"
