#!/usr/bin/env python3
"""Writes the three archives of a version with the brokers of one binary. README.md describes their data.

Usage: write.py MILENA_BINARY DIRECTORY
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from datetime import datetime
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

CLUSTER_ID, SOURCE_CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw", "c291cmNlLW9mLW1pcnJvcg"
# The mirror stores the address of its source. It must not lead to a broker of another test, which listens on 127.0.0.1.
HOST, SOURCE_HOST = "127.0.0.1", "127.0.0.2"
# Node N uses three ports from PORT + 10 * N: for clients, for controllers and for HTTP.
PORT = 23500
TIMEOUT_S = 60
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
YEAR_2001_MS = 1_000_000_000_000
# tests/cluster/released.rs opens the archives with the same settings.
RETENTION = {"log.retention.ms": "-1", "offsets.retention.minutes": "2147483647"}
GROUPS_AND_ACLS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.num.partitions": "4",
    "group.initial.rebalance.delay.ms": "0",
}
TIERING = {
    "remote.log.storage.system.enable": "true",
    "remote.log.manager.task.interval.ms": "250",
    "log.retention.check.interval.ms": "100",
    "offsets.topic.num.partitions": "1",
}


def await_condition(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT_S} seconds for {what}")
        time.sleep(0.1)


class Cluster:
    """Nodes that are brokers and controllers, with one log directory each. Their output goes to DIRECTORY.log."""

    def __init__(self, binary: Path, cluster_id: str, host: str, directories: list[Path], settings: dict[str, str]) -> None:
        self.binary, self.cluster_id, self.host, self.settings = binary, cluster_id, host, RETENTION | settings
        self.directories = dict(enumerate(directories, 1))
        self.ports = {node: PORT + 10 * node for node in self.directories}
        self.bootstrap = f"{self.host}:{self.ports[1]}"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        for node in list(self.processes):
            self.kill(node)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            port, directory = self.ports[node], self.directories[node]
            # Fails if the port is in use. Otherwise the commands would change the cluster that has it.
            socket.create_server((self.host, port)).close()
            settings = self.settings | {
                "node.id": str(node),
                "process.roles": "broker,controller",
                "listeners": f"PLAINTEXT://{self.host}:{port},CONTROLLER://{self.host}:{port + 1}",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": ",".join(f"{voter}@{self.host}:{first + 1}" for voter, first in self.ports.items()),
                "offsets.topic.replication.factor": str(len(self.ports)),
                "log.dirs": str(directory),
            }
            properties = directory.with_suffix(".properties")
            properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
            command = [str(self.binary), "broker", str(properties), "--http-listen", f"{self.host}:{port + 2}"]
            with directory.with_suffix(".log").open("a") as log:
                self.processes[node] = subprocess.Popen(command, env={"CLUSTER_ID": self.cluster_id}, stdout=log, stderr=log)
        for node in nodes:
            self.run(f"ready --wait {TIMEOUT_S}", node)

    def stop(self, *nodes: int) -> None:
        for node in nodes:
            self.processes[node].terminate()
        for node in nodes:
            if self.processes[node].wait(TIMEOUT_S) != 0:
                raise RuntimeError(f"node {node} did not shut down cleanly")
            del self.processes[node]

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def run(self, arguments: str, node: int = 1) -> str:
        """Runs a command of the binary against a node, and returns its output."""
        option = "--bootstrap-server" if arguments.startswith("kafka-") else "--brokers"
        command = [str(self.binary), *arguments.split(), option, f"{self.host}:{self.ports[node]}"]
        return subprocess.check_output(command, env={}, text=True, timeout=2 * TIMEOUT_S)

    def producer(self, settings: dict[str, str]) -> Producer:
        # Only `flush` sends a batch, so that it is large enough to be compressed.
        return Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": "true", "linger.ms": "10000"} | settings)

    def append_numbers(self, topic: str, numbers: Iterable[int]) -> None:
        producer = self.producer({})
        for number in numbers:
            producer.produce(topic, str(number), partition=0)
        producer.flush(TIMEOUT_S)

    def commit(self, group: str, protocol: str, topic: str, offsets: list[int]) -> None:
        """Joins a group, commits one offset for each of the first partitions, and leaves."""
        settings = {"group.id": group, "group.protocol": protocol, "enable.auto.commit": "false", "auto.offset.reset": "earliest"}
        consumer = Consumer({"bootstrap.servers": self.bootstrap} | settings)
        consumer.subscribe([topic])
        await_condition(f"a record for {group}", lambda: consumer.poll(0.1) is not None and consumer.assignment())
        consumer.commit(offsets=[TopicPartition(topic, index, offset) for index, offset in enumerate(offsets)], asynchronous=False)
        consumer.close()

    def await_backup(self, ends: dict[str, int], open_transactions: int) -> None:
        """Waits for a point after now that has these sums of end offsets, and aborts only the open transactions."""
        now = time.time()

        def is_complete() -> bool:
            command = [str(self.binary), "backup", "describe", "-o", "json", "--url", self.settings["object.storage.url"]]
            rows = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout or "[]")
            return (
                all(sum(row["end"] for row in rows if row["topic"] == topic) == end for topic, end in ends.items())
                and sum(row["aborted"] for row in rows) == open_transactions
                and datetime.fromisoformat(rows[0]["time"].replace("Z", "+00:00")).timestamp() > now
            )

        await_condition(f"a backup with {ends}", is_complete)


def three_nodes(binary: Path, root: Path, settings: dict[str, str]) -> Cluster:
    directories = [root / f"d{node}" for node in (1, 2, 3)]
    return Cluster(binary, CLUSTER_ID, HOST, directories, settings | {"object.storage.url": f"file://{root}/bucket"})


def write_topics(cluster: Cluster) -> None:
    cluster.run("topic create plain --partitions 4 --replicas 3")
    cluster.run("topic create kept --partitions 1 --replicas 3 -c cleanup.policy=compact -c min.cleanable.dirty.ratio=0.01")
    cluster.run("kafka-topics --create --topic forever --replica-assignment 3 --config retention.ms=-1")
    cluster.run("topic create gone --partitions 1 --replicas 3")
    for codec in CODECS:
        producer = cluster.producer({"compression.type": codec})
        for key in range(300):
            producer.produce("plain", f"{codec}-{key}", str(key), partition=key % 3, headers=[("z", codec)])
        for key in range(20):
            producer.produce("kept", codec, str(key), partition=0)
            producer.produce("forever", codec, str(key), partition=0, timestamp=YEAR_2001_MS + key)
        producer.flush(TIMEOUT_S)
    for index in range(4):
        producer.produce("plain", "new", partition=index)
    producer.flush(TIMEOUT_S)
    cluster.run("topic delete gone --yes")


def write_ledger(cluster: Cluster) -> None:
    cluster.run("topic create _ledger --partitions 2 --replicas 3")
    producer = cluster.producer({"transactional.id": "ledger"})
    producer.init_transactions(TIMEOUT_S)
    for transaction in range(20):
        producer.begin_transaction()
        for number in range(10):
            producer.produce("_ledger", f"{transaction}-{number}", partition=number % 2)
        producer.flush(TIMEOUT_S)
        if transaction % 4 == 3:
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)
    await_condition("the last marker", lambda: "CompleteAbort" in cluster.run("kafka-transactions list"))
    producer = cluster.producer({"transactional.id": "open", "transaction.timeout.ms": "900000"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("_ledger", "open", partition=0)
    producer.flush(TIMEOUT_S)


def write_plain(binary: Path, root: Path) -> None:
    with three_nodes(binary, root, GROUPS_AND_ACLS | {"min.insync.replicas": "2"}) as cluster:
        cluster.start(1, 2, 3)
        write_topics(cluster)
        write_ledger(cluster)
        cluster.commit("shop", "classic", "plain", [300, 300, 300])
        cluster.commit("books", "consumer", "_ledger", [12, 18])
        for config in ("SCRAM-SHA-512=[iterations=4096,password=secret]", "producer_byte_rate=5000000"):
            cluster.run(f"kafka-configs --alter --user shop --add-config {config}")
        cluster.run("kafka-acls --add --allow-principal User:shop --operation Read --topic orders. --resource-pattern-type prefixed")
        group_ends = cluster.run("kafka-get-offsets --topic __consumer_offsets").split()
        ends = {"__consumer_offsets": sum(int(line.split(":")[2]) for line in group_ends)}
        # `_ledger` has 201 records and 40 markers, and a restore adds the marker of `open`.
        cluster.await_backup(ends | {"plain": 1504, "kept": 100, "forever": 100, "_ledger": 242}, open_transactions=1)
        print(cluster.run("kafka-transactions describe --transactional-id open"))
        cluster.kill(3)
        cluster.stop(1, 2)


def write_tiered(binary: Path, root: Path) -> None:
    def local_starts() -> set[str]:
        return {min((log.stem for log in replica.glob("*.log")), default="").lstrip("0") for replica in root.glob("d?/events-0")}

    with three_nodes(binary, root, TIERING) as cluster, Cluster(binary, SOURCE_CLUSTER_ID, SOURCE_HOST, [root / "source"], {}) as source:
        source.start(1)
        source.run("topic create orders --partitions 1")
        source.append_numbers("orders", range(30))
        cluster.start(1, 2, 3)
        cluster.run(f"mirror create old --source {source.bootstrap}")
        # With an index of this size, each batch begins a new segment.
        configs = "--config remote.storage.enable=true --config local.retention.ms=1 --config segment.index.bytes=12"
        cluster.run(f"kafka-topics --create --topic events --replica-assignment 1:2:3 {configs}")
        cluster.append_numbers("events", range(10))
        cluster.append_numbers("events", range(10, 20))
        await_condition("20 offloaded records", lambda: local_starts() == {"20"})
        # The restart of the leader begins the second leader epoch.
        cluster.stop(1)
        cluster.start(1)
        await_condition("a complete ISR", lambda: not cluster.run("kafka-topics --describe --under-replicated-partitions").strip())
        cluster.append_numbers("events", range(20, 30))
        await_condition("30 offloaded records", lambda: local_starts() == {"30"})
        cluster.run("topic config events local.retention.ms=-2")
        cluster.await_backup({"events": 30, "orders": 30}, open_transactions=0)
        cluster.append_numbers("events", range(30, 40))
        cluster.await_backup({"events": 40, "orders": 30}, open_transactions=0)
        cluster.kill(3)
        cluster.stop(1, 2)
        source.stop(1)
    if local_starts() != {"30"}:
        raise RuntimeError(f"the local logs of `events` start at {local_starts()}")


def write_compacted(binary: Path, root: Path) -> None:
    def is_compacted(replica: Path) -> bool:
        try:
            *closed, active = sorted(replica.glob("*.log"))
            # The seals of segments are extended attributes.
            return int(active.stem) == 30 and all(os.listxattr(log) and b"replaced" not in log.read_bytes() for log in closed)
        except FileNotFoundError:
            return False

    directories = [root / f"d{node}" for node in (1, 2, 3)]
    with Cluster(binary, CLUSTER_ID, HOST, directories, {"log.cleaner.backoff.ms": "100"}) as cluster:
        cluster.start(1, 2, 3)
        configs = "--config cleanup.policy=compact --config min.cleanable.dirty.ratio=0.01 --config segment.index.bytes=12"
        cluster.run(f"kafka-topics --create --topic prices --replica-assignment 1:2:3 {configs}")
        producer = cluster.producer({})
        for offset in range(40):
            key, value = (offset + 10, "replaced") if 10 <= offset < 20 else (offset, str(offset))
            producer.produce("prices", value, str(key), partition=0)
            if offset % 10 == 9:
                producer.flush(TIMEOUT_S)
        await_condition("compacted and sealed segments", lambda: all(is_compacted(it / "prices-0") for it in directories))
        cluster.kill(3)
        cluster.stop(1, 2)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binary, directory = Path(sys.argv[1]).absolute(), Path(sys.argv[2])
    version = subprocess.check_output([binary, "version"], text=True).split()[1]
    writers = {"": write_plain, "-tiered": write_tiered, "-compacted": write_compacted}
    archives = {directory / f"{version}{suffix}.tar.xz": write for suffix, write in writers.items()}
    for archive in archives:
        if archive.exists():
            sys.exit(f"{archive} exists, and an archive must never change")
    directory.mkdir(parents=True, exist_ok=True)
    work = Path(tempfile.mkdtemp(prefix="milena-released-"))
    print(f"If this fails, the nodes' output stays in {work}")
    for archive, write in archives.items():
        root = work / write.__name__
        root.mkdir()
        write(binary, root)
        names = sorted(path.name for path in root.iterdir() if path.is_dir())
        if not any(os.listxattr(path) for path in root.rglob("*")):
            sys.exit(f"no file in {root} has an extended attribute: set TMPDIR to a file system with extended attributes")
        subprocess.check_call(["tar", "-cJf", work / archive.name, "--xattrs", "--exclude=.milena_reserve", "-C", root, *names])
    for archive in archives:
        shutil.move(work / archive.name, archive)
        print(f"Wrote {archive}")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
