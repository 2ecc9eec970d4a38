"""A Java program of this directory that responds to each input line with one output line."""

import atexit
import os
import subprocess
from pathlib import Path


class Jvm:
    def __init__(self, name, *options):
        self.log = Path(f"{name}.log")
        command = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *options, Path(__file__).with_name(f"{name}.java")]
        environment = os.environ | {"LC_ALL": "C.UTF-8"}
        with self.log.open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = subprocess.Popen(command, env=environment, encoding="utf-8", **pipes)
        atexit.register(self.process.kill)

    def call(self, line):
        print(line, file=self.process.stdin, flush=True)
        response = self.process.stdout.readline()
        if not response:
            raise RuntimeError(f"Java exited after `{line}`:\n{self.log.read_text()[-2000:]}")
        return response.strip()
