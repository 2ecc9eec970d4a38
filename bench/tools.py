#!/usr/bin/env python3
"""Prints the time of one call of Kafka's and of Milena's command-line tools against a Milena broker.

Usage: tools.py BINARY [CALLS], where BINARY is the program `milena`
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LIBS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "milena/kafka/libs"
CALLS = ["kafka-topics --list", "kafka-broker-api-versions", "kafka-consumer-groups --list"]
CLASSES = {
    "kafka-topics": "org.apache.kafka.tools.TopicCommand",
    "kafka-broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
}


def cost(command: list[str], calls: int) -> tuple[float, float]:
    """Returns the median wall-clock time and the mean CPU time of one call, in milliseconds."""
    clock, processor = [], []
    for _ in range(calls):
        began, before = time.monotonic(), os.times()
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        after = os.times()
        clock.append(time.monotonic() - began)
        processor.append(after.children_user + after.children_system - before.children_user - before.children_system)
    return 1000 * statistics.median(clock), 1000 * statistics.mean(processor)


def main() -> None:
    """Prints the table."""
    milena, calls = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 100
    address = "localhost:19392"
    variables = os.environ | {"KAFKA_LISTENERS": f"PLAINTEXT://{address}", "MILENA_HTTP_LISTEN": "127.0.0.1:0"}
    with tempfile.TemporaryDirectory() as directory:
        broker = subprocess.Popen([milena, "broker"], cwd=directory, env=variables, stderr=subprocess.DEVNULL)
        try:
            subprocess.run([milena, "ready", "--brokers", address, "--wait", "30"], check=True)
            print("| call | Kafka: clock; processor | Milena: clock; processor |\n|---|---|---|")
            for call in CALLS:
                tool, *arguments = call.split()
                arguments += ["--bootstrap-server", address]
                theirs = cost(["java", "-Xmx256m", "-cp", f"{LIBS}/*", CLASSES[tool], *arguments], 5)
                ours = cost([milena, tool, *arguments], calls)
                cells = [f"{clock:.1f} ms; {processor:.1f} ms" for clock, processor in (theirs, ours)]
                print(f"| `{call}` | {cells[0]} | {cells[1]} |")
        finally:
            broker.terminate()
            broker.wait()


if __name__ == "__main__":
    main()
