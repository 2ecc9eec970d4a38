"""confluent-kafka (librdkafka) transactions for tests/checker. Prints the lines that transactions/history.rs parses.

Usage: transact.py BOOTSTRAP TOPIC PARTITIONS COPIES FIRST SESSION WRITERS COPIERS RATE

Producers write, and copiers copy committed records, until SIGTERM. SIGUSR1 means that another process has replaced this one,
which then continues until it is fenced.
"""

import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from stuck import is_stuck

SESSIONS = 10_000  # per transactional id
TIMEOUT_MS = 15_000
TIMEOUT_S = 30
REBALANCE_MS = 20_000  # how long a group waits for a member

bootstrap, topic = sys.argv[1:3]
copies = sys.argv[4]
partitions = int(sys.argv[3])
first, session, writers, copiers, rate = map(int, sys.argv[5:])
is_over, is_succeeded = threading.Event(), threading.Event()
signal.signal(signal.SIGTERM, lambda *_: is_over.set())
signal.signal(signal.SIGUSR1, lambda *_: is_succeeded.set())
output = threading.Lock()


def note(*fields: object) -> None:
    with output:
        print(*fields, flush=True)


def now() -> int:
    return time.time_ns() // 1_000_000


def producer(name: str) -> Producer:
    settings = {"bootstrap.servers": bootstrap, "transactional.id": name, "transaction.timeout.ms": TIMEOUT_MS, "linger.ms": 1}
    one = Producer(settings)
    insist(one.init_transactions)
    return one


def consumer(group: str, **settings: object) -> Consumer:
    fixed = {"bootstrap.servers": bootstrap, "group.id": group, "enable.auto.commit": False, "isolation.level": "read_committed"}
    return Consumer({**fixed, **settings})


def insist(call: Callable[[float], object]) -> None:
    """Repeats a call as long as librdkafka reports its error as retriable."""
    while True:
        try:
            call(TIMEOUT_S)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def in_sessions(run: Callable[[int], None], number: int) -> None:
    """Runs sessions in sequence. Stops once this process is replaced, because the two processes would fence each other forever."""
    while not is_over.is_set():
        try:
            run(number)
        except KafkaException as error:
            print(f"session {number} ends: {error}", file=sys.stderr)
        if is_succeeded.is_set():
            return
        number += 1


def aborted_for(one: Producer, error: KafkaException) -> None:
    """Aborts the transaction if the error requires it, and raises the error otherwise."""
    if not error.args[0].txn_requires_abort():
        raise error
    insist(one.abort_transaction)


def look(messages: list[Message], reader: int) -> None:
    at = now()
    for message in messages:
        if message.error():
            print(f"reader {reader}: {message.error()}", file=sys.stderr)
            continue
        note("v", reader, message.partition(), message.offset(), message.value().decode(), at)


def write(reader: Consumer, watcher: int, writer: int) -> None:
    one = producer(f"{topic}-{writer // SESSIONS}")
    note("i", writer, now())
    dice, number, transaction = random.Random(writer), 0, 0
    while not is_over.is_set():
        transaction += 1
        one.begin_transaction()
        note("b", writer, transaction, now())
        try:
            for _ in range(1 + dice.randrange(5)):
                number += 1
                partition = dice.randrange(partitions)
                note("w", writer, transaction, number, partition)
                one.produce(topic, f"{writer} {transaction} {number}", partition=partition)
            if dice.randrange(4) == 0:
                look(reader.consume(100, dice.random() / 20), watcher)
            if dice.randrange(5) == 0:
                # Flush first. Without a partition in the transaction, librdkafka's abort fails with a fatal error.
                one.flush(TIMEOUT_S)
                insist(one.abort_transaction)
                continue
            note("c", writer, transaction, now())
            insist(one.commit_transaction)
            note("o", writer, transaction)
        except KafkaException as error:
            aborted_for(one, error)
        time.sleep(dice.random() * 2 / rate)


def copy(number: int) -> None:
    one = producer(f"{copies}-{number // SESSIONS}")
    settings = {"auto.offset.reset": "earliest", "session.timeout.ms": 6000, "max.poll.interval.ms": REBALANCE_MS}
    reader = consumer(copies, **settings)
    reader.subscribe([topic])
    sender = ThreadPoolExecutor(1)
    try:
        while not is_over.is_set():
            polled = reader.consume(200, 0.5)
            if any(is_stuck(message.error()) for message in polled):
                print(f"session {number} ends: its offsets are not fetched", file=sys.stderr)
                return
            messages = [message for message in polled if not message.error()]
            if not messages:
                continue
            one.begin_transaction()
            try:
                for message in messages:
                    one.produce(copies, f"{message.partition()} {message.offset()}", partition=message.partition())
                offsets = reader.position(reader.assignment())
                send = partial(one.send_offsets_to_transaction, offsets, reader.consumer_group_metadata())
                # This call can hang beyond its timeout after the group coordinator was missing from the metadata (librdkafka
                # issues 5511 and 5456). If the broker were unresponsive instead, the next session would also hang.
                sent = sender.submit(insist, send)
                if not wait([sent], TIMEOUT_S).done:
                    print(f"session {number} ends: its offsets are not sent", file=sys.stderr)
                    return
                sent.result()
                insist(one.commit_transaction)
                note("p", first, len(messages))
            except KafkaException as error:
                aborted_for(one, error)
                # The next session reads again from the committed offsets.
                return
    finally:
        # Close in a daemon thread, because librdkafka can hang here after a broker has failed.
        threading.Thread(target=reader.close, daemon=True).start()


def reader_at_end(number: int) -> Consumer:
    """Returns a consumer at explicit end offsets, which stay valid if a leader changes before the first record."""
    while True:
        reader = consumer(f"{topic}-{number}", **{"auto.offset.reset": "error"})
        try:
            ends = [reader.get_watermark_offsets(TopicPartition(topic, partition), TIMEOUT_S)[1] for partition in range(partitions)]
            reader.assign([TopicPartition(topic, partition, end) for partition, end in enumerate(ends)])
            return reader
        except KafkaException as error:
            # Use a new consumer, because this one would repeat the error from its metadata cache.
            print(f"ends of the partitions: {error}", file=sys.stderr)
            threading.Thread(target=reader.close, daemon=True).start()
            time.sleep(1)


def write_always(number: int) -> None:
    reader = reader_at_end(number)
    start = number * SESSIONS + session
    in_sessions(partial(write, reader, start), start)


threads = [threading.Thread(target=write_always, args=(first + number,)) for number in range(writers)]
threads += [threading.Thread(target=in_sessions, args=(copy, number * SESSIONS + session)) for number in range(copiers)]
for thread in threads:
    thread.start()
# A librdkafka thread may receive the signal. Python handles it only when the main thread runs again, so poll.
while not is_over.wait(0.5):
    pass
for thread in threads:
    thread.join()
sys.stdout.flush()
# Exit without closing the consumers, because closing a librdkafka consumer can hang after so many faults.
os._exit(0)
