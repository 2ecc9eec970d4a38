"""Starts Milena or Apache Kafka with the configuration of a row. The listener under test is CLIENT."""

import atexit
import http.client
import json
import os
import shutil
import socket
import subprocess
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from jvm import Jvm

TIMEOUT_S = 90


class Ports(NamedTuple):
    client: int
    internal: int
    controller: int
    http: int


@dataclass
class Row:
    """One start of a broker. Each probe takes the ports and returns a verdict."""

    name: str
    settings: dict
    probes: dict
    protocol: str = "SSL"
    environment: dict = field(default_factory=dict)


def reserve_ports():
    """Returns four free ports. A UDP socket on the first one keeps other runs from choosing them."""
    for first in range(64400, 64800, 4):
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.bind(("127.0.0.1", first))
            for port in range(first, first + 4):
                socket.create_server(("127.0.0.1", port)).close()
            atexit.register(udp.dup().close)
            return range(first, first + 4)
    raise RuntimeError("no free ports: use --ports")


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{condition.__qualname__} is false after {TIMEOUT_S} s")
        time.sleep(0.005)


def configure(row, ports):
    listeners = f"CLIENT://127.0.0.1:{ports.client},INTERNAL://127.0.0.1:{ports.internal}"
    settings = {
        "process.roles": "broker,controller",
        "node.id": "1",
        "log.dirs": os.path.abspath("data"),
        "listeners": f"{listeners},CONTROLLER://127.0.0.1:{ports.controller}",
        "advertised.listeners": listeners,
        "listener.security.protocol.map": f"CLIENT:{row.protocol},INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "INTERNAL",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@127.0.0.1:{ports.controller}",
        "connection.failed.authentication.delay.ms": "0",
        "delegation.token.secret.key": "secret",
        # These make Kafka start and stop faster.
        "broker.heartbeat.interval.ms": "100",
        "controlled.shutdown.enable": "false",
        "log.cleaner.dedupe.buffer.size": "2097152",
        "num.network.threads": "1",
    } | row.settings
    escape = lambda value: json.dumps(value)[1:-1].replace('\\"', '"')
    lines = "".join(f"{key}={escape(value)}\n" for key, value in settings.items())
    Path("server.properties").write_text(lines, encoding="utf-8")
    if os.path.exists("data"):
        shutil.rmtree("data")


class Milena:
    def __init__(self, binary):
        self.binary = binary

    @contextmanager
    def start(self, row, ports):
        """Yields the verdict on the start."""
        configure(row, ports)
        command = [self.binary, "server.properties", f"--http-listen=127.0.0.1:{ports.http}", "--console-listen="]
        with open("milena.log", "w") as log, subprocess.Popen(command, env=row.environment, stdout=log, stderr=log) as process:
            try:
                wait_until(lambda: process.poll() is not None or is_ready(ports.http))
                yield {None: "starts", 1: "fails"}.get(process.poll(), f"exits with {process.returncode}")
            finally:
                process.kill()
        if "panicked" in self.output():
            raise RuntimeError(f"{row.name}: {self.output()}")

    def output(self):
        return Path("milena.log").read_text(errors="replace")


def is_ready(port):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except ConnectionError:
            return False


class Kafka:
    def __init__(self, libs):
        self.jvm = Jvm("KafkaRunner", "-Xmx2g", "-Dlog4j2.level=OFF", "--add-opens=java.base/java.util=ALL-UNNAMED", "-cp", f"{libs}/*")

    @contextmanager
    def start(self, row, ports):
        """Yields the verdict on the start, and prints the cause of a failure."""
        configure(row, ports)
        response = self.jvm.call(json.dumps(row.environment))
        print(f"{row.name}: {response}", flush=True)
        if "BindException" in response or "TimeoutException" in response:
            raise RuntimeError("the failure is not a verdict on the configuration")
        yield "starts" if response == "started" else "fails"
        self.jvm.call("stop")
