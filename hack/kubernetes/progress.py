#!/usr/bin/env python3
"""Runs long builds in parallel and shows their progress, with an estimate of the remaining time.

Usage: progress.py NAME=COMMAND...

A build reports its progress as `done/total:` in its output, as cargo and tools.sh do. Its other output is saved, and printed
if the build fails. On a terminal, one status line is updated in place; otherwise a line is printed every 30 seconds.
"""

import os
import re
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, field

STEP = re.compile(rb"(?<!\S)(\d+)/(\d+): ")
LINES_OF_A_FAILURE = 40


@dataclass
class Build:
    """One running command. A separate thread reads its output."""

    name: str
    command: str
    started: float = field(default_factory=time.monotonic)
    done_at_first: int = 0
    done: int = 0
    total: int = 0
    output: bytearray = field(default_factory=bytearray)
    status: int | None = None

    def run(self) -> None:
        """Runs the command to completion. Cargo prints progress to a pipe only if these variables are set."""
        environment = os.environ | {"CARGO_TERM_PROGRESS_WHEN": "always", "CARGO_TERM_PROGRESS_WIDTH": "80"}
        with subprocess.Popen(
            ["bash", "-c", self.command], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            assert process.stdout is not None
            while chunk := os.read(process.stdout.fileno(), 65536):
                self.output += chunk
                for step in STEP.finditer(self.output, len(self.output) - len(chunk) - 20):
                    self.count(int(step[1]), int(step[2]))
        self.status = process.returncode

    def count(self, done: int, total: int) -> None:
        if not self.total:
            self.done_at_first = done
        self.done, self.total = done, total

    def seconds_left(self) -> float | None:
        """Estimates the time for the remaining steps from the rate so far."""
        if self.status is not None:
            return 0
        steps = self.done - self.done_at_first
        if steps < 20:
            return None
        return (time.monotonic() - self.started) * (self.total - self.done) / steps

    def __str__(self) -> str:
        percent = 100 if self.status is not None else 100 * self.done // max(self.total, 1)
        return f"{self.name} {percent} %"

    def fail(self) -> None:
        """Prints the end of the build's output, without the progress lines."""
        text = self.output.replace(b"\r", b"\n").decode(errors="replace")
        lines = [line for line in text.splitlines() if line.strip() and not STEP.search(line.encode())]
        print(f"{self.name} failed: {self.command}", *lines[-LINES_OF_A_FAILURE:], sep="\n", file=sys.stderr)


def summary(builds: list[Build]) -> str:
    """Returns one status line for all builds. They share the CPU, so the others speed up when one ends. The remaining time
    is therefore the mean of their individual estimates."""
    line = "compiling: " + ", ".join(map(str, builds))
    estimates = [seconds for build in builds if (seconds := build.seconds_left()) is not None]
    if len(estimates) < len(builds):
        return line
    minutes = round(sum(estimates) / len(builds) / 60)
    return f"{line}, {f'about {minutes} min' if minutes else 'less than a minute'} left"


def show(builds: list[Build]) -> None:
    """Runs the builds and prints their progress until all have ended."""
    terminal = sys.stdout.isatty()
    pause = 1 if terminal else 30
    threads = [threading.Thread(target=build.run) for build in builds]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(pause)
        while thread.is_alive():
            print(f"\r{summary(builds)}\x1b[K" if terminal else summary(builds), end="" if terminal else "\n", flush=True)
            thread.join(pause)
    if terminal:
        print("\r\x1b[K", end="")


def main() -> int:
    started = time.monotonic()
    arguments = [argument.partition("=") for argument in sys.argv[1:]]
    builds = [Build(name, command) for name, _, command in arguments]
    show(builds)
    seconds = time.monotonic() - started
    if seconds > 10:
        print(f"compiling: {seconds:.0f} s for {' and '.join(build.name for build in builds)}")
    failed = [build for build in builds if build.status]
    for build in failed:
        build.fail()
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
