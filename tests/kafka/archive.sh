#!/usr/bin/env bash
# Writes a Java class data sharing (CDS) archive for the jars from install.sh, once per version of the jars and of Java.
# The tests start hundreds of Kafka tools and servers, and the archive halves the CPU time of each start.
# Usage: archive.sh [kafka|kafka-3.9|kafka-4.1]
set -euo pipefail
name=${1:-kafka}
cd "${XDG_CACHE_HOME:-$HOME/.cache}/milena/$name"
# Parallel make targets can need the same archive.
exec 9< .
flock 9
versions=$(cat pom.xml; java -version 2>&1)
if [[ -f classes.stamp && $(< classes.stamp) == "$versions" ]]; then
  exit 0
fi
echo "$name: writing the class data archive"
java_home=$(java -XshowSettings:properties -version 2>&1 | sed -n 's/^ *java.home = //p')
{
  cat "$java_home/lib/classlist"
  for jar in libs/{kafka,scala-library,log4j,slf4j,jackson-core,jackson-databind,jopt,argparse4j,metrics-core}*.jar; do
    python3 -m zipfile --list "$jar" | sed -n '/^META-INF/d; s/\.class .*//p'
  done
} > classes.list
# Java warns about every class that needs an absent optional library, and leaves it out.
java -Xshare:dump -Xlog:all=error -XX:SharedClassListFile=classes.list -XX:SharedArchiveFile=classes.jsa -cp "$PWD/libs/*"
echo "$versions" > classes.stamp
