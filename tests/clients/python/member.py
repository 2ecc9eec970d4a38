"""A group member that uses librdkafka. tests/cluster/members.rs describes its arguments and output."""

import sys
import threading
import time
from functools import partial

from confluent_kafka import Consumer, KafkaException, TopicPartition
from stuck import is_stuck


def report(event: str, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
    for each in partitions:
        print(event, each.partition, time.time_ns() // 1000, flush=True)


def consume(consumer: Consumer, held: threading.Thread) -> None:
    """Returns when the input has ended, or when the consumer must be replaced."""
    must_replace = False
    while held.is_alive() and not must_replace:
        for record in consumer.consume(100, 0.1):
            error = record.error()
            if error is None:
                print("reads", record.partition(), record.offset(), flush=True)
            elif error.fatal():
                raise KafkaException(error)
            else:
                print(error, flush=True)
                must_replace |= is_stuck(error)


def main(bootstrap: str, topic: str, _command: str, protocol: str) -> None:
    held = threading.Thread(target=sys.stdin.read, daemon=True)
    held.start()
    settings = {"group.id": topic, "group.protocol": protocol, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 200}
    if protocol == "classic":
        settings["heartbeat.interval.ms"] = 500
    while held.is_alive():
        consumer = Consumer({"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500, **settings})
        consumer.subscribe([topic], on_assign=partial(report, "gets"), on_revoke=partial(report, "loses"))
        consume(consumer, held)
        consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
