"""Writes and reads the records of tests/cluster/mirror/kafka.rs. The arguments are BOOTSTRAP ACTION TOPIC [ARGUMENT]."""

import sys
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

TIMEOUT_S = 90
HOUR_MS = 3_600_000
BATCHES = [range(first, first + 10) for first in range(0, 60, 10)]
# These records have unique keys. The others share 15 keys, so compaction removes whole batches and parts of batches.
UNIQUE = {0, 7, 14, 21, 28, 60}
PRODUCER = {"enable.idempotence": True, "linger.ms": 100}
CONSUMER = {"enable.auto.commit": False, "auto.offset.reset": "earliest", "check.crcs": True, "fetch.wait.max.ms": 20}


def send(producer: Producer, topic: str, numbers: range, age_ms: int = 0) -> None:
    errors: list[KafkaError | None] = []
    for number in numbers:
        producer.produce(
            topic,
            key=f"unique-{number}" if number in UNIQUE else f"shared-{number % 15}",
            value=None if number % 10 == 9 else f"value-{number}" * 10,
            headers=[("number", bytes([number, 255])), ("number", b""), ("null", None)],
            timestamp=time.time_ns() // 1_000_000 - age_ms - number,
            on_delivery=lambda error, _: errors.append(error),
        )
    producer.flush(TIMEOUT_S)
    assert errors == [None] * len(numbers), errors


def write(bootstrap: str, topic: str) -> None:
    """Writes 61 records. The last is one hour newer, which closes the segment if segment.ms is shorter."""
    producer = Producer({**PRODUCER, "bootstrap.servers": bootstrap, "compression.type": "lz4"})
    for numbers in BATCHES:
        send(producer, topic, numbers, HOUR_MS)
    send(producer, topic, range(60, 61))


def transact(bootstrap: str, topic: str) -> None:
    """Writes six transactions of ten records, and aborts two of them."""
    producer = Producer({**PRODUCER, "bootstrap.servers": bootstrap, "transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for index, numbers in enumerate(BATCHES):
        producer.begin_transaction()
        send(producer, topic, numbers)
        end = producer.abort_transaction if index % 3 == 1 else producer.commit_transaction
        end(TIMEOUT_S)


def print_next(consumer: Consumer) -> Message | None:
    """Returns None at the end of the partition, if the consumer reports it."""
    record = consumer.poll(TIMEOUT_S)
    assert record is not None, f"no record within {TIMEOUT_S} s"
    if record.error():
        if record.error().code() == KafkaError._PARTITION_EOF:
            return None
        raise KafkaException(record.error())
    print(record.offset(), record.timestamp(), record.key(), record.value(), record.headers())
    return record


def read(bootstrap: str, topic: str, level: str) -> None:
    """Prints all records that the isolation level returns."""
    settings = {"group.id": "unused", "isolation.level": level, "enable.partition.eof": True}
    consumer = Consumer({**CONSUMER, "bootstrap.servers": bootstrap, **settings})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    while print_next(consumer) is not None:
        pass
    consumer.close()


def consume(bootstrap: str, topic: str, count: str) -> None:
    """Prints and commits the next records of the group that has the topic's name."""
    consumer = Consumer({**CONSUMER, "bootstrap.servers": bootstrap, "group.id": topic, "isolation.level": "read_committed"})
    consumer.subscribe([topic])
    records = [print_next(consumer) for _ in range(int(count))]
    consumer.commit(message=records[-1], asynchronous=False)
    consumer.close()


if __name__ == "__main__":
    actions = {"write": write, "transact": transact, "read": read, "consume": consume}
    actions[sys.argv[2]](sys.argv[1], *sys.argv[3:])
