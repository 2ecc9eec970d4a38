"""Destroys the node of a broker together with its local volume, and measures the time until all replicas are in sync again.

As in a cloud, a new node joins in place of the lost one. The operator's own node is spared. Before that, restarts and outages that
are shorter than the delay must replace no volume.

Usage: node_loss.py LOSSES RESTARTS
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

from clients import PARTITIONS, Client, now
from cluster import (
    RUN,
    Broker,
    apply_cluster,
    apply_topic,
    await_conditions,
    get,
    is_in_sync,
    kubectl,
    namespace,
    run,
    stopped,
    until,
)

DELAY_SECONDS, TOPIC = 60, "librdkafka"
RECOVERY = {"delaySeconds": DELAY_SECONDS, "replaceVolumes": True}


def claims() -> set[str]:
    """Returns the UIDs of the PVCs."""
    return {it["metadata"]["uid"] for it in get("pvc")["items"]}


def disturb(count: int) -> None:
    """Alternates between a rolling restart and a short outage."""
    before = claims()
    for number in range(count):
        if number % 2:
            with Broker(number % 3).disconnected():
                time.sleep(10)
        else:
            apply_cluster(recovery=RECOVERY, podTemplate={"annotations": {"roll": str(number)}})
        until("replicas in sync", is_in_sync, TOPIC)
        await_conditions("Ready")
    assert claims() == before
    print(f"{count} rolls and outages replaced no volume", flush=True)


def destroy(broker: Broker) -> float:
    """Returns the seconds from the loss until all replicas are in sync."""
    node, before = get(f"node/{broker.node}"), claims()
    volume = Path(RUN / f"nodes/{broker.node}/volumes", get(f"pvc/data-{broker.name}")["spec"]["volumeName"])
    with stopped(broker.kubelet):
        os.kill(broker.process, signal.SIGKILL)
        run("rm", "-r", volume / "data")
        kubectl("delete", "node", broker.node)
        began = time.monotonic()
        try:
            until("the deletion of the PVC", lambda: not before <= claims())
        finally:
            node["metadata"] = {key: node["metadata"][key] for key in ("name", "labels", "annotations")}
            kubectl("create", "--filename=-", text=json.dumps(node))
    until("replicas in sync", is_in_sync, TOPIC)
    seconds = time.monotonic() - began
    await_conditions("Ready")
    assert len(before - claims()) == 1
    return seconds


def main(losses: int, restarts: int) -> None:
    """Prints the times, and fails if a record is lost."""
    apply_cluster(recovery=RECOVERY)
    await_conditions("Ready")
    apply_topic(TOPIC, partitions=PARTITIONS)
    producer = Client(TOPIC, "produce")
    disturb(restarts)
    spared = {it["spec"]["nodeName"] for it in get("pods", "--namespace=milena-system")["items"]}
    for loss in range(losses):
        producer.await_records(now())
        brokers = [Broker((loss + number) % 3) for number in range(3)]
        shared = {it.node for it in brokers if sum(other.node == it.node for other in brokers) > 1}
        victim = next(it for it in brokers if it.node not in spared | shared)
        others = [it["metadata"]["name"] for it in get("nodes")["items"] if it["metadata"]["name"] != victim.node]
        # Otherwise two brokers would share a node in the next round.
        kubectl("cordon", *others)
        try:
            seconds = destroy(victim) - DELAY_SECONDS
        finally:
            kubectl("uncordon", *others)
        print(f"{victim.name} on {victim.node}: in sync {seconds:.0f} s after the delay", flush=True)
    producer.finish()
    consumer = Client(TOPIC, "consume")
    until("all records", set.issubset, producer.numbers, consumer.numbers)
    consumer.finish()
    print(f"{len(producer.numbers)} records acknowledged and read, {producer.errors} errors")


if __name__ == "__main__":
    with namespace():
        main(int(sys.argv[1]), int(sys.argv[2]))
