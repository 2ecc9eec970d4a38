"""A group member that uses librdkafka. tests/cluster/members.rs describes its arguments and output."""

import sys
import threading
import time
from functools import partial

from confluent_kafka import Consumer, KafkaException, TopicPartition


def report(event: str, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
    for each in partitions:
        print(event, each.partition, time.time_ns() // 1000, flush=True)


def main(bootstrap: str, topic: str, _command: str, protocol: str) -> None:
    held = threading.Thread(target=sys.stdin.read, daemon=True)
    held.start()
    settings = {"group.id": topic, "group.protocol": protocol, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 200}
    if protocol == "classic":
        settings["heartbeat.interval.ms"] = 500
    consumer = Consumer({"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500, **settings})
    consumer.subscribe([topic], on_assign=partial(report, "gets"), on_revoke=partial(report, "loses"))
    while held.is_alive():
        for record in consumer.consume(100, 0.1):
            if record.error() is None:
                print("reads", record.partition(), record.offset(), flush=True)
            elif record.error().fatal():
                raise KafkaException(record.error())
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
