"""Writes 20 times the first size of a broker's volume at a steady rate, while the volume grows by itself.

Fails if an append fails, or if the final size is more than 1.5 times the data.

Usage: growth.py
"""

import os
import subprocess
import threading
import time

from cluster import BOOTSTRAP, INSIDE, apply_cluster, apply_topic, await_conditions, get, kubectl, namespace
from volumes import CLASS, Volume, size_of, volumes

FIRST_SIZE, FACTOR = "320Mi", 20
RECORD_BYTES, RECORDS_PER_SECOND = 100_000, 40


def write(count: int) -> None:
    """Writes records without retries, so that kcat fails after any rejected append."""
    command = [INSIDE, "kcat", "-b", BOOTSTRAP, "-P", "-t", "data", "-X", "retries=0"]
    record, began = os.urandom(RECORD_BYTES // 2).hex().encode()[1:] + b"\n", time.monotonic()
    with subprocess.Popen(command, stdin=subprocess.PIPE) as kcat:
        assert kcat.stdin
        for number in range(count):
            time.sleep(max(0, began + number / RECORDS_PER_SECOND - time.monotonic()))
            kcat.stdin.write(record)
    assert kcat.returncode == 0, "an append has failed"


def main(volume: Volume) -> None:
    """Prints the expansions and the result."""
    apply_cluster(brokers=1, storage={"size": FIRST_SIZE, "maxSize": "100Gi", "storageClassName": CLASS})
    await_conditions("Ready")
    apply_topic("data", partitions=3)
    stop, count = threading.Event(), FACTOR * size_of(FIRST_SIZE) // RECORD_BYTES + 1
    provisioner = threading.Thread(target=volume.provision, args=[stop])
    provisioner.start()
    try:
        write(count)
    finally:
        stop.set()
        provisioner.join()
        print(kubectl("get", "events", "--field-selector=involvedObject.kind=KafkaCluster"))
    cluster, data = get("kafkacluster/demo"), sum(it.stat().st_size for it in volume.path.glob("data/data-*/*.log"))
    ratio = size_of(cluster["status"]["grownSize"]) / data
    print(f"{data >> 20} MiB of data, final size {cluster['status']['grownSize']}, ratio {ratio:.2f}")
    assert data >= count * (RECORD_BYTES - 1) and ratio <= 1.5 and cluster["metadata"]["generation"] == 1


if __name__ == "__main__":
    with volumes(["n1"], FIRST_SIZE) as provided, namespace():
        main(provided["n1"])
