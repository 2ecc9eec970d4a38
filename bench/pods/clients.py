"""The programs of bench/clients, connected to the bootstrap Service. Each family has a topic with its name."""

import itertools
import subprocess
import sys
import threading
import time

from cluster import BOOTSTRAP, CACHE, INSIDE, ROOT, until

FAMILIES = ("java", "librdkafka")
PARTITIONS = 6


def now() -> int:
    """Returns the time in microseconds, as the programs print it."""
    return time.time_ns() // 1000


class Client:
    """A running producer or consumer, with the time of each record that it has written or read."""

    def __init__(self, family: str, verb: str, rate: int = 120) -> None:
        programs = ROOT / "bench/clients"
        java = ["java", "-Xmx512m", "-Dlog4j2.level=ERROR", "-cp", f"{CACHE}/kafka/libs/*"]
        command = [str(CACHE / "clients/venv/bin/python"), f"{programs}/{verb}.py"]
        if family == "java":
            command = [*java, f"{programs}/{verb.title()}.java"]
        arguments = [INSIDE, *command, BOOTSTRAP, family, str(PARTITIONS), str(rate)]
        self.name, self.errors = f"{family} {verb}r", 0
        self.numbers: set[int] = set()
        self.moments: list[list[int]] = [[] for _ in range(PARTITIONS)]
        self.process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        """Records the results and counts errors."""
        assert self.process.stdout
        for line in self.process.stdout:
            kind, number, partition, moment, *_ = line.split()
            if kind == "A":
                self.numbers.add(int(number))
                self.moments[int(partition)].append(int(moment))
            else:
                self.errors += 1
                print(line, file=sys.stderr, end="")

    def await_records(self, since: int) -> None:
        """Waits until each partition has had a record after `since`."""
        until(f"records of the {self.name}", lambda: all(it and it[-1] > since for it in self.moments))

    def longest_gap_ms(self, since: int) -> float:
        """Returns the longest time without a record in one partition that has ended after `since`."""
        pairs = itertools.chain.from_iterable(itertools.pairwise(it[:]) for it in self.moments)
        return max((later - earlier for earlier, later in pairs if later >= since), default=0) / 1000

    def finish(self) -> None:
        """Stops the program. A producer first waits for a response for every record."""
        assert self.process.stdin
        self.process.stdin.close()
        self.process.wait()
        self.reader.join()
