"""Measures what clients with default settings notice when the node of a broker freezes or is disconnected.

The three brokers take turns, so the active controller is among them. A gap is the longest time without a record in one partition.

Usage: silence.py ROUNDS SECONDS
"""

import statistics
import sys
import time

from clients import FAMILIES, PARTITIONS, Client, now
from cluster import Broker, apply_cluster, apply_topic, await_conditions, is_in_sync, namespace, partitions, until


def await_calm(clients: list[Client], victim: int) -> None:
    """Waits until all is well, and `victim` leads partitions of both topics."""
    for topic in FAMILIES:
        until("replicas in sync", is_in_sync, topic)
        until("leaders", lambda name: any(it["leader"] == victim for it in partitions(name)), topic)
    await_conditions("Ready", "Balanced")
    since = now()
    for client in clients:
        client.await_records(since)


def main(rounds: int, seconds: float) -> None:
    """Prints the table, and fails if a record is lost."""
    apply_cluster()
    await_conditions("Ready")
    for family in FAMILIES:
        apply_topic(family, partitions=PARTITIONS)
    producers, consumers = ([Client(family, verb) for family in FAMILIES] for verb in ("produce", "consume"))
    clients = producers + consumers
    print(f"| fault | broker | {' | '.join(it.name + ', ms' for it in clients)} |\n|{'---|' * 6}")
    for name, fault in (("frozen", Broker.frozen), ("disconnected", Broker.disconnected)):
        gaps = []
        for number in range(rounds):
            await_calm(clients, number % 3)
            victim, since = Broker(number % 3), now()
            with fault(victim):
                time.sleep(seconds)
            await_calm(clients, number % 3)
            gaps.append([client.longest_gap_ms(since) for client in clients])
            print(f"| {name} | {number % 3} | {' | '.join(f'{it:.0f}' for it in gaps[-1])} |", flush=True)
        columns = (f"{statistics.median(it):.0f}; {max(it):.0f}" for it in zip(*gaps, strict=True))
        print(f"| {name} | median; worst | {' | '.join(columns)} |", flush=True)
    for producer, consumer in zip(producers, consumers, strict=True):
        producer.finish()
        until("all records", set.issubset, producer.numbers, consumer.numbers)
        consumer.finish()
        print(f"{producer.name}: {len(producer.numbers)} records acknowledged and read, {producer.errors} errors")


if __name__ == "__main__":
    with namespace():
        main(int(sys.argv[1]), float(sys.argv[2]))
