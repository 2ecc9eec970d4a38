"""Keeps all processors busy beside a cluster under load. Fails if a broker is fenced or a controller is replaced.

Usage: saturation.py MINUTES
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

from clients import FAMILIES, PARTITIONS, Client, now
from cluster import apply_cluster, apply_topic, await_conditions, kubectl, namespace

LOOPS_PER_PROCESSOR = 4


def quorum_epoch() -> str:
    """Returns the line with the epoch of the active controller."""
    command = "kafka-metadata-quorum --bootstrap-server localhost:9092 describe --status"
    return next(it for it in kubectl("exec", "demo-broker-0", "--", *command.split()).splitlines() if "LeaderEpoch" in it)


def main(minutes: int) -> None:
    """Prints the longest gaps and the number of fencings."""
    apply_cluster()
    await_conditions("Ready")
    for family in FAMILIES:
        apply_topic(family, partitions=PARTITIONS)
    clients = [Client(family, verb) for family in FAMILIES for verb in ("produce", "consume")]
    for client in clients:
        client.await_records(now())
    epoch, since = quorum_epoch(), now()
    with ExitStack() as stack:
        for _ in range(LOOPS_PER_PROCESSOR * (os.process_cpu_count() or 1)):
            # Linux shares the processors between sessions.
            stack.callback(subprocess.Popen(["sh", "-c", "while :; do :; done"], start_new_session=True).kill)
        time.sleep(60 * minutes)
        print(f"load average {os.getloadavg()[2]:.0f}")
    for client in clients:
        client.await_records(now())
        print(f"{client.name}: longest gap {client.longest_gap_ms(since):.0f} ms, {client.errors} errors")
    for client in clients:
        client.finish()
    fencings = sum(kubectl("logs", f"demo-broker-{number}").count("fencing") for number in range(3))
    print(f"{fencings} fencings; {epoch} before, {quorum_epoch()} after")
    assert fencings == 0 and quorum_epoch() == epoch


if __name__ == "__main__":
    with namespace():
        main(int(sys.argv[1]))
