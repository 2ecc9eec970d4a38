"""Causes incidents on real pods, and measures the time until the KafkaCluster names each cause and its pod.

Fails if that takes more than 30 seconds, if no event records it, or if a healthy rolling restart reports a problem.

Usage: incidents.py
"""

import datetime
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress

from cluster import (
    BOOTSTRAP,
    CACHE,
    INSIDE,
    Broker,
    Json,
    apply,
    apply_cluster,
    apply_topic,
    await_conditions,
    get,
    is_in_sync,
    kubectl,
    namespace,
    partitions,
    run,
    until,
    watch,
)
from volumes import CLASS, Volume, volumes

SECONDS_MAX = 30
STORAGE = {"size": "512Mi", "storageClassName": CLASS}
DEGRADED = " ".join(f'{{.status.conditions[?(@.type=="Degraded")].{it}}}' for it in ("status", "reason", "message"))
MISSING = {"name": "missing", "key": "key"}
# The reason, and the spec of a new cluster whose pod cannot start.
STARTS: dict[str, tuple[str, Json]] = {
    "no node matches": ("Unschedulable", {"podTemplate": {"nodeSelector": {"missing": "label"}}}),
    "missing image": ("ErrImagePull", {"image": "localhost/missing:1"}),
    "mistyped image": ("InvalidImageName", {"image": "localhost/Milena::1"}),
    "missing Secret": (
        "CreateContainerConfigError",
        {"podTemplate": {"env": [{"name": "EXTRA", "valueFrom": {"secretKeyRef": MISSING}}]}},
    ),
    "failed mount": (
        "FailedMount",
        {
            "podTemplate": {
                "volumes": [{"name": "extra", "secret": {"secretName": "missing"}}],
                "volumeMounts": [{"name": "extra", "mountPath": "/extra"}],
            }
        },
    ),
    "image of another program": ("CrashLoopBackOff", {"image": "localhost/milena-operator:dev"}),
}

type Fault = AbstractContextManager[object]


def warnings(name: str, since: datetime.datetime) -> set[str]:
    """Returns the reasons of a cluster's warning events."""
    found = get("events", f"--field-selector=involvedObject.name={name},involvedObject.kind=KafkaCluster,type=Warning")
    times = ((it["reason"], it.get("series", {}).get("lastObservedTime") or it["eventTime"]) for it in found.get("items", []))
    return {reason for reason, at in times if datetime.datetime.fromisoformat(at) >= since}


def measure(incident: str, reason: str, pod: str, fault: Fault) -> bool:
    """Prints one row. Returns true if the incident was reported in time."""
    name, last = pod.rsplit("-", 2)[0], ["nothing"]
    since, began = datetime.datetime.now(datetime.UTC), time.monotonic()
    with fault, suppress(TimeoutError):
        for last in watch([f"kafkacluster/{name}"], DEGRADED):
            if last[:2] == ["True", reason] and pod in " ".join(last):
                seconds = time.monotonic() - began
                until("the event", lambda: reason in warnings(name, since))
                print(f"| {incident} | {reason} | {seconds:.0f} | {' '.join(last[2:])[:160]} |", flush=True)
                return seconds <= SECONDS_MAX
    print(f"| {incident} | {reason} | never | {' '.join(last)} |", flush=True)
    return False


@contextmanager
def new_cluster(name: str, spec: Json) -> Iterator[None]:
    """Provides a cluster of one broker."""
    apply_cluster(name, brokers=1, storage={"size": "1Gi", "ephemeral": True}, **spec)
    try:
        yield
    finally:
        kubectl("delete", "kafkacluster", name, "--wait=false")


@contextmanager
def exceeded_quota(name: str) -> Iterator[None]:
    """Provides a cluster whose pod is refused."""
    apply("ResourceQuota", name, "v1", spec={"hard": {"pods": "0"}})
    with new_cluster(name, {}):
        yield
    kubectl("delete", "resourcequota", name)


def produce(topic: str, megabytes: int = 1) -> None:
    """Writes records to each partition, and ignores errors."""
    for partition in "012":
        command = [INSIDE, "kcat", "-b", BOOTSTRAP, "-P", "-t", topic, "-p", partition, "-X", "message.timeout.ms=2000"]
        subprocess.run(command, input=(b"x" * 9999 + b"\n") * 100 * megabytes, stderr=subprocess.DEVNULL, check=False)


def reassign(plan: str, *options: str) -> None:
    """Runs kafka-reassign-partitions."""
    tool = ["java", "-Dlog4j2.level=ERROR", "-cp", f"{CACHE}/kafka/libs/*", "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"]
    with tempfile.NamedTemporaryFile("w") as file:
        print(plan, file=file, flush=True)
        run(INSIDE, *tool, "--bootstrap-server", BOOTSTRAP, "--reassignment-json-file", file.name, *options)


@contextmanager
def filled(volume: Volume, free_percent: int) -> Iterator[None]:
    """Fills a volume with another file."""
    assert volume.path.is_mount()
    with tempfile.TemporaryFile(dir=volume.path) as file:
        with suppress(OSError):
            while (space := os.statvfs(volume.path)).f_bavail * 100 >= space.f_blocks * free_percent:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, 1 << 20)
        produce("data", 3)
        yield


@contextmanager
def frozen_disk(volume: Volume) -> Iterator[None]:
    """Blocks all writes to a volume."""
    assert volume.path.is_mount()
    run("fsfreeze", "--freeze", volume.path)
    try:
        produce("data")
        yield
    finally:
        run("fsfreeze", "--unfreeze", volume.path)


@contextmanager
def together(*faults: Fault) -> Iterator[None]:
    """Combines two faults."""
    with faults[0], faults[1]:
        yield


@contextmanager
def topic(name: str, **spec: object) -> Iterator[None]:
    """Provides a topic with a leader on each broker."""
    apply_topic(name, partitions=3, **spec)
    yield
    kubectl("delete", "kafkatopic", name)


@contextmanager
def stalled_move(broker: Broker, number: int) -> Iterator[None]:
    """Moves a replica of the topic `moved` to a broker that cannot reach the replication port of the others."""
    led = next(it for it in partitions("moved") if it["leader"] != number)
    move = {"topic": "moved", "partition": led["partition"], "replicas": [led["leader"], number]}
    plan = json.dumps({"version": 1, "partitions": [move]})
    with broker.filtered("chain output { type filter hook output priority 0; tcp dport 9091 drop; };"):
        reassign(plan, "--execute")
        yield


def await_healthy() -> None:
    """Waits until the cluster `demo` reports no problem."""
    until("replicas in sync", is_in_sync, "data")
    await_conditions("Ready")
    next(it for it in watch(["kafkacluster/demo"], DEGRADED) if it[0] == "False")


def is_roll_quiet() -> bool:
    """Prints the row of a rolling restart. Returns true if it causes no warning."""
    since = datetime.datetime.now(datetime.UTC)
    apply_cluster(storage=STORAGE, podTemplate={"annotations": {"roll": "1"}})
    await_healthy()
    found = warnings("demo", since)
    print(f"| healthy rolling restart | {', '.join(found) or 'none'} | | |")
    return not found


def main(provided: dict[str, Volume]) -> None:
    """Prints the table."""
    print("| incident | reason | seconds | message |\n|---|---|---|---|")
    results = [measure("quota", "PodsNotCreated", "quota-broker-0", exceeded_quota("quota"))]
    for number, (incident, (reason, spec)) in enumerate(STARTS.items()):
        results.append(measure(incident, reason, f"new{number}-broker-0", new_cluster(f"new{number}", spec)))
    apply_cluster(storage=STORAGE)
    await_conditions("Ready")
    apply_topic("data", partitions=3)
    results.append(is_roll_quiet())
    brokers = [Broker(number) for number in range(3)]
    victim, volume = brokers[1], provided[brokers[1].node]

    def observe(incident: str, reason: str, fault: Callable[[], Fault]) -> None:
        await_healthy()
        results.append(measure(incident, reason, victim.name, fault()))

    observe("frozen node", "BrokerDown", victim.frozen)
    observe("node without a network", "BrokerDown", victim.disconnected)
    observe("two of three voters frozen", "NoActiveController", lambda: together(victim.frozen(), brokers[2].frozen()))
    with topic("strict", config={"min.insync.replicas": "3"}):
        observe("too few in-sync replicas", "NotEnoughReplicas", victim.frozen)
    with topic("moved", replicationFactor=1):
        observe("offline partition", "PartitionsOffline", victim.frozen)
        produce("moved")
        observe("stalled move", "MoveStalled", lambda: stalled_move(victim, 1))
    observe("nearly full disk", "DiskNearlyFull", lambda: filled(volume, 3))
    observe("full disk", "DiskFull", lambda: filled(volume, 0))
    observe("frozen disk", "DiskStalled", lambda: frozen_disk(volume))
    assert all(results)


if __name__ == "__main__":
    with volumes(["n1", "n2", "n3"], STORAGE["size"]) as all_volumes, namespace():
        main(all_volumes)
