"""Helpers for both Python clients of tests/clients/breadth.rs. They read records to produce as JSON and print JSON lines."""

import json
import sys
import time
import zlib

TIMEOUT_S = 90
# Longer values are printed as length and checksum.
SHOWN_MAX = 1000
# Large enough for every record of the tests, in bytes.
BYTES_MAX = 20_000_000
# Number of topics that each admin client creates in one request.
MANY = 1000


def batches():
    """Yields the topic, codec and records of each batch on stdin."""
    for group in json.load(sys.stdin):
        records = group["records"]
        for record in records:
            record["key"], value = encoded(record["key"]), record["value"]
            record["value"] = encoded(value and value * record["repeat"])
            record["headers"] = [(name, encoded(value)) for name, value in record["headers"]]
        yield group["topic"], group["codec"], records


def encoded(text):
    return None if text is None else text.encode()


def wanted(arguments):
    """Returns the number of records to read from each topic."""
    return {topic: int(count) for topic, count in (argument.split(":") for argument in arguments)}


def show(topic, offset, timestamp, key, value, headers):
    if value is not None and len(value) > SHOWN_MAX:
        value = f"#{len(value)}:{zlib.crc32(value)}".encode()
    text = lambda data: None if data is None else data.decode()
    record = dict(topic=topic, offset=offset, timestamp=timestamp, key=text(key), value=text(value))
    record["headers"] = [[name, text(value)] for name, value in headers or []]
    print(json.dumps(record))


def until(what, holds):
    """Polls until the condition is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, what
