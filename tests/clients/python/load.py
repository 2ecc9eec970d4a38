"""Two producers and a group member that use librdkafka. tests/cluster/in_place/load.rs describes the arguments and output."""

import os
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from itertools import count, takewhile

from confluent_kafka import Consumer, KafkaException, Message, Producer
from stuck import is_stuck

PARTITIONS = 3
ABORT_EVERY = 4
PAUSE_S = 0.1

written: set[str] = set()
must_stop, has_produced = threading.Event(), threading.Event()


def entry(record: Message) -> str:
    if record.error():
        raise KafkaException(record.error())
    return f"{record.topic()} {record.partition()} {record.offset()} {record.value().decode()}"


def report(event: str, entries: list[str]) -> None:
    for each in entries:
        # With one write per line, the output of the threads does not mix.
        os.write(sys.stdout.fileno(), f"{event} {each} {time.time_ns() // 1_000_000}\n".encode())


def numbers() -> Iterator[int]:
    return takewhile(lambda _: not must_stop.is_set(), count(1))


def send(producer: Producer, topic: str, number: int) -> list[str]:
    delivered: list[Message] = []
    for partition in range(PARTITIONS):
        producer.produce(topic, str(number), partition=partition, on_delivery=lambda _, record: delivered.append(record))
    # With several requests in flight, librdkafka can acknowledge a record without its offset.
    producer.flush()
    return [entry(record) for record in delivered]


def acknowledge(entries: list[str]) -> None:
    written.update(entries)
    report("written", entries)


def produce(settings: dict, topic: str) -> None:
    producer = Producer({**settings, "enable.idempotence": True})
    for number in numbers():
        acknowledge(send(producer, topic, number))
        time.sleep(PAUSE_S)


def transact(settings: dict, topic: str) -> None:
    producer = Producer({**settings, "transactional.id": topic})
    producer.init_transactions()
    for number in numbers():
        producer.begin_transaction()
        sent = send(producer, topic, number)
        if number % ABORT_EVERY == 0:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
            acknowledge(sent)
            time.sleep(PAUSE_S)


def subscribe(settings: dict, topics: list[str]) -> Consumer:
    reading = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "isolation.level": "read_committed"}
    consumer = Consumer({**settings, **reading})
    consumer.subscribe(topics)
    return consumer


def consume(settings: dict, topics: list[str]) -> None:
    consumer = subscribe(settings, topics)
    read: set[str] = set()
    while not (has_produced.is_set() and written <= read):
        records = consumer.consume(1000, PAUSE_S)
        polled = [entry(record) for record in records if not is_temporary_error(record)]
        report("read", polled)
        read.update(polled)
        try:
            if polled and not any(partition.error for partition in consumer.commit(asynchronous=False)):
                report("committed", polled)
        except KafkaException as error:
            print("offset commit failed:", error, file=sys.stderr)
        if any(is_stuck(record.error()) for record in records):
            consumer.close()
            consumer = subscribe(settings, topics)
    consumer.close()


def is_temporary_error(record: Message) -> bool:
    if not record.error():
        return False
    print("consumer error:", record.error(), file=sys.stderr)
    return not record.error().fatal()


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(bootstrap: str, group: str, protocol: str, idempotent: str, transactional: str) -> None:
    threading.excepthook = fail
    # Java's limit. With librdkafka's 10 s, the back-off would decide the length of a gap.
    settings = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 1000}
    producers = [
        threading.Thread(target=produce, args=(settings, idempotent)),
        threading.Thread(target=transact, args=(settings, transactional)),
    ]
    membership = {**settings, "group.id": group, "group.protocol": protocol}
    member = threading.Thread(target=consume, args=(membership, [idempotent, transactional]))
    for thread in [*producers, member]:
        thread.start()
    sys.stdin.read()
    must_stop.set()
    for producer in producers:
        producer.join()
    has_produced.set()
    member.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
