#!/usr/bin/env python3
"""Compares a Milena broker with Apache Kafka's recorded verdicts on security files, and prints all differences.

Each table is a module that makes its files and yields rows. A row starts one broker and tries clients on it.
verdicts/TABLE.json holds Kafka's verdicts. Do not edit it: `make security-verdicts` records it.
differences.py lists the deliberate differences.
"""

import argparse
import importlib
import json
import os
import signal
import sys
import tempfile
from pathlib import Path

from brokers import Kafka, Milena, Ports, reserve_ports
from differences import ERRORS, expectation

TABLES = ["certificates", "stores", "principals", "jaas", "jwks", "providers"]
VERDICTS = Path(__file__).resolve().with_name("verdicts")


def observe(broker, row, ports):
    with broker.start(row, ports) as start:
        probes = row.probes if start == "starts" else {}
        return {"start": start} | {name: probe(ports) for name, probe in probes.items()}


def record(kafka, table, arguments):
    path, verdicts = VERDICTS / f"{table}.json", {}
    previous = json.loads(path.read_bytes()) if path.exists() else {}
    for row in importlib.import_module(table).rows():
        assert row.name not in verdicts, f"two rows have the name {row.name}"
        is_selected = f"{table}/{row.name}".startswith(arguments.rows) or row.name not in previous
        verdicts[row.name] = observe(kafka, row, Ports(*arguments.ports)) if is_selected else previous[row.name]
    path.write_text(json.dumps(verdicts, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")


def compare(milena, table, arguments):
    """Yields for each selected row whether it differs."""
    recorded = json.loads((VERDICTS / f"{table}.json").read_bytes())
    for row in importlib.import_module(table).rows():
        name = f"{table}/{row.name}"
        expected = expectation(name, recorded.pop(row.name, {"start": "not recorded"}))
        if not name.startswith(arguments.rows):
            continue
        actual = observe(milena, row, Ports(*arguments.ports))
        probes = expected | actual if expected["start"] == actual["start"] else ["start"]
        faults = [f"{it}: expected {expected.get(it)!r}, got {actual.get(it)!r}" for it in probes if expected.get(it) != actual.get(it)]
        faults += [f"the error does not mention {word!r}" for word in ERRORS.get(name, []) if word not in milena.output()]
        if faults:
            cause = milena.output().splitlines()[-2:] if actual["start"] != "starts" else []
            print(name, *faults, *cause, sep="\n    ", flush=True)
        yield bool(faults)
    assert not recorded, f"{table} has verdicts without a row: {list(recorded)}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", type=os.path.abspath, help="the milena-broker binary, or with --record the directory of Kafka's jars")
    parser.add_argument("rows", nargs="?", default="", help="the start of TABLE/ROW, such as stores/JKS")
    parser.add_argument("--record", action="store_true", help="record the verdicts of Apache Kafka")
    parser.add_argument("--ports", nargs=4, type=int, help="four free ports on 127.0.0.1")
    arguments = parser.parse_args()
    arguments.ports = arguments.ports or reserve_ports()
    tables = [table for table in TABLES if table.startswith(arguments.rows.split("/")[0])]
    if not tables:
        parser.error(f"the tables are {', '.join(TABLES)}")
    # An exception stops the running broker and removes the files.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        if arguments.record:
            kafka = Kafka(arguments.broker)
            for table in tables:
                record(kafka, table, arguments)
            return
        results = [differs for table in tables for differs in compare(Milena(arguments.broker), table, arguments)]
    print(f"{sum(results)} of {len(results)} rows differ")
    sys.exit(any(results) or not results)


if __name__ == "__main__":
    main()
