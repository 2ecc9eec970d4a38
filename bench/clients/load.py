"""Produces or consumes with librdkafka. bench/src/load/client.rs describes the arguments and the output."""

import random
import string
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import cycle

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

# Records that one producer sends together.
BURST = 10
# The size of the distinct values. It exceeds a batch, so that compression finds no repeated value.
VALUES_BYTES = 4 << 20
# The default of Java's `buffer.memory`. All producers share it.
BUFFER_KIB = 32 * 1024
BUFFER_KIB_MIN = 256
POLL_RECORDS = 1000
TIMEOUT_S = 120

mode, topic = sys.argv[1:3]
records, record_bytes, producer_count, key_count, rate = map(int, sys.argv[3:8])
properties = dict(argument.split("=", 1) for argument in sys.argv[8:])
latencies_ms: list[float] = []
errors: list[KafkaError] = []
# Closing a consumer would add to the time, so it stays open.
consumers: list[Consumer] = []


def delivered(due: float, error: KafkaError | None, _: Message) -> None:
    latencies_ms.append((time.perf_counter() - due) * 1000)
    if error:
        errors.append(error)


def poll_forever(producer: Producer) -> None:
    while True:
        producer.poll(1)


def start_producer() -> Producer:
    own = {
        "queue.buffering.max.kbytes": max(BUFFER_KIB // producer_count, BUFFER_KIB_MIN),
        # A Python callback for each record would limit the rate.
        "delivery.report.only.error": not rate,
    }
    producer = Producer(properties | own)
    if rate:
        threading.Thread(target=poll_forever, args=[producer], daemon=True).start()
    return producer


def produce(producers: list[Producer], contents: Iterator[tuple[str | None, bytes]], count: int) -> None:
    started = time.perf_counter()
    for sent, producer in zip(range(0, count, BURST), cycle(producers)):
        due = started + (sent / rate if rate else 0)
        if rate and (left := due - time.perf_counter()) > 0:
            time.sleep(left)
        callback = partial(delivered, due)
        for _, (key, value) in zip(range(BURST), contents, strict=False):
            while True:
                try:
                    producer.produce(topic, value, key, on_delivery=callback)
                    break
                except BufferError:
                    producer.poll(0.001)
    if any(producer.flush(TIMEOUT_S) for producer in producers) or errors:
        sys.exit(f"records were not acknowledged: {errors[:1]}")


def consume(count: int) -> None:
    # By default, a consumer that has filled its queue pauses for a second.
    consumer = Consumer(properties | {"group.id": "unused", "enable.auto.commit": False, "fetch.queue.backoff.ms": 1})
    consumers.append(consumer)
    partitions = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
    while count > 0:
        messages = consumer.consume(min(POLL_RECORDS, count), TIMEOUT_S)
        if not messages or any(message.error() for message in messages):
            sys.exit(f"{count} records were not read")
        count -= len(messages)
    consumer.unassign()


def prepare() -> Callable[[int], None]:
    if mode == "consume":
        return consume
    value_count = VALUES_BYTES // record_bytes + 1
    values = ["".join(random.choices(string.ascii_uppercase, k=record_bytes)).encode() for _ in range(value_count)]
    keys: list[str | None] = [f"truck-{number:05}" for number in range(key_count)] or [None]
    return partial(produce, [start_producer() for _ in range(producer_count)], zip(cycle(keys), cycle(values)))


work = prepare()
work(records // 3)
print("ready", flush=True)
sys.stdin.read()
latencies_ms.clear()
started = time.perf_counter()
work(records)
seconds = time.perf_counter() - started
ordered = sorted(latencies_ms) or [0.0]
print("result", seconds, *(ordered[int(len(ordered) * share)] for share in (0.5, 0.99, 0.999)), flush=True)
