#!/usr/bin/env python3
"""Runs lanes of make targets side by side, and the targets of one lane in turn.

Usage: lanes.py MAKE EXCLUSIVE LANE..., where MAKE is the command with its options, and each other argument is a list of targets.
The EXCLUSIVE targets cannot run at the same time, so they must all be in one lane.

The output of a target is printed when the target ends. After a failure no further target starts, and the output of the failed
target is printed once more at the end. A target with the prefix + prints its output at once, because it runs lanes itself.

Processor time counts the processes that make waits for, so it leaves out the pods.
"""

import os
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass


@dataclass
class Result:
    target: str
    failed: bool
    seconds: float
    processor_seconds: float
    output: str

    def __str__(self) -> str:
        verdict = "FAILED" if self.failed else "ok"
        return f"{self.target:<18} {verdict:<6} {self.seconds:5.0f} s, {self.processor_seconds:4.0f} s of a processor"


def run_target(make: list[str], target: str) -> Result:
    started = time.monotonic()
    # A pipe would stay open in the daemons that a target leaves running.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        stdout = None if target.startswith("+") else output
        process = subprocess.Popen([*make, target.removeprefix("+")], stdout=stdout, stderr=subprocess.STDOUT)
        _, status, usage = os.wait4(process.pid, 0)
        output.seek(0)
        return Result(target, status != 0, time.monotonic() - started, usage.ru_utime + usage.ru_stime, output.read())


def run_lane(make: list[str], targets: list[str], results: list[Result]) -> None:
    for target in targets:
        if any(result.failed for result in results):
            return
        result = run_target(make, target)
        results.append(result)
        print(f"== {result}\n{result.output}", end="", flush=True)


def main() -> int:
    make, exclusive, *lanes = map(shlex.split, sys.argv[1:])
    if sum(not set(lane).isdisjoint(exclusive) for lane in lanes) > 1:
        sys.exit(f"lanes.py: these targets must be in one lane: {' '.join(exclusive)}")
    results: list[Result] = []
    threads = [threading.Thread(target=run_lane, args=(make, lane, results)) for lane in lanes]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print("== all targets", *results, sep="\n")
    for result in results:
        if result.failed:
            print(f"== {result}\n{result.output}", end="")
    passed = sum(not result.failed for result in results)
    return 0 if passed == sum(map(len, lanes)) else 1


if __name__ == "__main__":
    sys.exit(main())
