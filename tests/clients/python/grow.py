"""Producers and group members that use librdkafka. tests/src/growth.rs describes their arguments and output."""

import os
import sys
import threading
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer

KEYS = 100
stopped = threading.Event()


def say(line: str) -> None:
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def produce(bootstrap: str, topic: str, prefix: str, burst: Path) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    sent, extra, started = 0, 0, time.monotonic()
    while not stopped.is_set() or sent < KEYS:
        extra = 50_000 if burst.exists() else extra
        while sent < (time.monotonic() - started) * 500 + extra:
            producer.produce(topic, str(sent // KEYS), f"{prefix}{sent % KEYS}")
            sent += 1
        producer.poll(0)
        # Each turn sends one request for each partition. More of them overload a debug build on a busy machine.
        time.sleep(0.05)
    producer.flush()
    for number in range(sent - KEYS, sent):
        say(f"sent {prefix}{number % KEYS} {number // KEYS}")


def consume(bootstrap: str, topic: str, protocol: str, hold: Path) -> None:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "group.protocol": protocol})
    consumer.subscribe([topic])
    count = 0
    while not stopped.is_set():
        record = consumer.poll(0.1)
        if record is None:
            continue
        if record.error():
            say(str(record.error()))
            continue
        say(f"reads {(record.key() or b'').decode()} {(record.value() or b'').decode()} {record.partition()}")
        count += 1
        while count % 10 == 0 and not stopped.wait(0.001) and hold.exists():
            pass
    consumer.close()


def main(bootstrap: str, topic: str, _command: str, role: str, directory: str) -> None:
    if role == "produce":
        prefixes = [f"{os.getpid()}-{number}-" for number in range(2)]
        threads = [threading.Thread(target=produce, args=(bootstrap, topic, it, Path(directory, "burst"))) for it in prefixes]
    else:
        threads = [threading.Thread(target=consume, args=(bootstrap, topic, role, Path(directory, "hold"))) for _ in range(3)]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    stopped.set()


if __name__ == "__main__":
    main(*sys.argv[1:])
