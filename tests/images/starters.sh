#!/usr/bin/env bash
# Reproduces in the unpacked image how the Testcontainers modules and Quarkus start a broker: a shell waits for a script, the
# script starts the broker, and the module waits for a log line. Then a topic is created and a record is produced and consumed.
# No container engine is used: this script sets up the root directory, user, variables and network.
# Usage: starters.sh ROOT [name...]
set -euo pipefail

root=$(realpath "$1")
shift
only=" $* "
started=0
user=1000:0
cluster_id=4L6g3nShT-eMCtK--X86sw
three_listeners=(KAFKA_LISTENERS=PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093,CONTROLLER://0.0.0.0:9094
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME=BROKER KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1 KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS=0)
kraft=("CLUSTER_ID=$cluster_id" KAFKA_NODE_ID=1 KAFKA_PROCESS_ROLES=broker,controller
  KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER KAFKA_CONTROLLER_QUORUM_VOTERS=1@localhost:9094)
advertise='export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092,BROKER://127.0.0.1:9093'

# Runs in separate namespaces, where every port is free.
inside() {
  local ready=$1 script=$2 at=$3
  shift 3
  local image=$work/root log=$work/log
  ip link set lo up
  mount -t proc proc "$image/proc"
  mount -t tmpfs tmpfs "$image/dev"
  mknod -m 666 "$image/dev/null" c 1 3
  echo "127.0.0.1 localhost $(hostname)" > "$image/etc/hosts"
  printf '%s\n' "$script" > "$image$at"
  chmod 755 "$image$at"
  run() { env -i MILENA_ALL_INTERFACES=true PATH=/opt/kafka/bin:/usr/bin:/bin:/usr/sbin "MILENA_READY_LINE=$(cat "$image/ready-line")" "$@"; }
  (cd / && run "$@" chroot "--userspec=$user" "$image" /bin/sh -c "cd /home/appuser; $command $at") > "$log" 2>&1 &
  for _ in $(seq 600); do
    ! grep -qF "$ready" "$log" || break
    kill -0 $! 2> /dev/null || break
    sleep 0.1
  done
  grep -qF "$ready" "$log" || { cat "$log"; return 1; }
  in_image() { run timeout 30 chroot "--userspec=$user" "$image" "$@"; }
  in_image kafka-topics --bootstrap-server localhost:9092 --create --topic hello
  echo world | in_image kafka-console-producer.sh --bootstrap-server localhost:9092 --topic hello
  in_image /opt/kafka/bin/kafka-console-consumer.sh --bootstrap-server localhost:9092 --topic hello --from-beginning \
    --max-messages 1 | grep -qx world
  in_image nc -z localhost 9092
}

# Usage: starts NAME COMMAND SCRIPT_PATH READY_LINE SCRIPT VARIABLE...
starts() {
  local name=$1 ready=$4 script=$5 at=$3
  command=$2
  shift 5
  [[ $only == '  ' || $only == *" $name "* ]] || return 0
  started=1
  work=$(mktemp -d)
  cp -a "$root" "$work/root"
  mkdir -p "$work/root"/{proc,dev}
  cp "$(dirname "$0")/../../packaging/image/ready-line" "$work/root/ready-line"
  export -f inside
  export work user command
  if unshare --net --mount --pid --fork --kill-child bash -euo pipefail -c 'inside "$@"' - "$ready" "$script" "$at" "$@"; then
    echo "starts: $name"
  else
    echo "does not start: $name" >&2
    failed=1
  fi
  rm -rf "$work"
}
failed=0

starts java-apache sh /tmp/testcontainers_start.sh 'Transitioning from RECOVERY to RUNNING' \
  "#!/bin/bash
$advertise
/etc/kafka/docker/run" "${three_listeners[@]}" "${kraft[@]}"

starts java-confluent sh /tmp/testcontainers_start.sh 'Transitioning from RECOVERY to RUNNING' \
  "#!/bin/bash
$advertise
/etc/confluent/docker/run" "${three_listeners[@]}" "${kraft[@]}"

starts go bash /usr/sbin/testcontainers_start.sh 'Transitioning from RECOVERY to RUNNING' \
  "#!/bin/bash
source /etc/confluent/docker/bash-config
$advertise
sed -i '/KAFKA_ZOOKEEPER_CONNECT/d' /etc/confluent/docker/configure
echo 'kafka-storage format --ignore-formatted -t \"\$(kafka-storage random-uuid)\" -c /etc/kafka/kafka.properties' >> /etc/confluent/docker/configure
echo '' > /etc/confluent/docker/ensure
/etc/confluent/docker/configure
/etc/confluent/docker/launch" "${three_listeners[@]}" "${kraft[@]}"

starts python-kraft sh /tc-start.sh 'Kafka Server started' \
  "#!/bin/bash
export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092,BROKER://\$(hostname -i || echo 127.0.0.1):9093
. /etc/confluent/docker/bash-config
sed -i '/KAFKA_ZOOKEEPER_CONNECT/d' /etc/confluent/docker/configure
echo 'kafka-storage format --ignore-formatted -t $cluster_id -c /etc/kafka/kafka.properties' >> /etc/confluent/docker/ensure
/etc/confluent/docker/configure
/etc/confluent/docker/ensure
/etc/confluent/docker/launch" "${three_listeners[@]}" "${kraft[@]}"

starts python-zookeeper sh /tc-start.sh '[KafkaServer id=1] started' \
  "#!/bin/bash
echo 'clientPort=2181' > zookeeper.properties
zookeeper-server-start zookeeper.properties &
export KAFKA_ZOOKEEPER_CONNECT=localhost:2181
$advertise
. /etc/confluent/docker/bash-config
/etc/confluent/docker/configure
/etc/confluent/docker/launch" KAFKA_LISTENERS=PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093 KAFKA_BROKER_ID=1 \
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT KAFKA_INTER_BROKER_LISTENER_NAME=BROKER

starts node sh /tmp/testcontainers_start.sh 'Kafka Server started' \
  "#!/bin/bash
$advertise
/etc/confluent/docker/run" "${three_listeners[@]}" "${kraft[@]}"

starts rust bash /opt/kafka/testcontainers_start.sh 'Kafka Server started' \
  "#!/usr/bin/env bash
$advertise
/etc/kafka/docker/run" "${three_listeners[@]}" "${kraft[@]}"

starts dotnet /bin/sh /testcontainers.sh 'Transitioning from RECOVERY to RUNNING' \
  "#!/bin/sh
$advertise
/etc/kafka/docker/run" "${three_listeners[@]}" "${kraft[@]}"

starts quarkus /bin/sh /work/run.sh 'Kafka broker started' \
  "#!/bin/bash
cd /work
./kafka -Dkafka.advertised.listeners=PLAINTEXT://localhost:9092"

((started)) || { echo "no starter has one of these names:$only" >&2; exit 1; }
exit "$failed"
