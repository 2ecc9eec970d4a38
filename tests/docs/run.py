#!/usr/bin/env python3
"""Runs the shell examples of README.md, docs/user/*.md and the pages on object storage as they are written.

Usage: tests/docs/run.py PATH_OF_MILENA_BINARY

Each page runs from top to bottom in one shell, in its own temporary directory. docs/development/testing.md describes
the format of the examples.
"""

import contextlib
import os
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OBJECT_STORAGE_PAGES = (ROOT / "docs/operations/tiered-storage.md", ROOT / "docs/operations/backup.md")
# The examples connect to these ports: clients, controller, the same for a second broker, console.
# They must reach only the page's brokers.
PORTS = (9092, 9093, 9094, 9095, 8080)
PORT_TIMEOUT_S = 10
COMMAND_TIMEOUT_S = 90
# A block in any other language, or without one, counts as a shell block.
DATA_LANGUAGES = {"java", "json", "properties", "text", "toml", "yaml"}
# The only reasons to skip a block.
REQUIREMENTS = ("Docker", "Kubernetes", "make", "cargo", "Apache Kafka")

FENCE = re.compile(r"(\s*)(`{3,}|~{3,})\s*(\S*).*")
# `milena ready` prints this warning only if the broker needs more than a second to start.
SLOW_START = re.compile(r"warning: cannot connect to localhost:909[24]: .*(no broker listens|no response within)")
MARKER = re.compile(r"\s*<!-- (not run: needs|file:) (.+) -->\s*")


class PageError(Exception):
    """A page is malformed, or one of its examples does not work as shown."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


@dataclass
class Block:
    """A fenced block. `line` is the line number of its opening fence."""

    line: int
    language: str
    marker: re.Match[str] | None
    lines: list[str] = field(default_factory=list)


@dataclass
class Command:
    """A shell command and the output that the page shows for it."""

    line: int
    text: str
    expected: list[str] = field(default_factory=list)


@dataclass
class File:
    """A file that the page tells the reader to save."""

    name: str
    text: str


@dataclass
class Skipped:
    """A shell block that is marked as not run."""

    line: int
    needs: str


Step = Command | File | Skipped


def read_blocks(text: str) -> Iterator[Block]:
    """Yields the fenced blocks of a page, each with the marker on the line before it."""
    marker = None
    number = 0
    lines = enumerate(text.splitlines(), start=1)
    for number, line in lines:
        if fence := FENCE.fullmatch(line):
            indent, delimiter, language = fence.groups()
            block = Block(number, language, marker)
            for _, content in lines:
                if content.strip() == delimiter:
                    break
                block.lines.append(content.removeprefix(indent))
            else:
                raise PageError(number, "the block is not closed")
            yield block
        elif marker:
            raise PageError(number - 1, "a block must follow the marker directly")
        elif line.lstrip(" \t>").startswith(("$ ", "```")):
            raise PageError(number, "this example is not in a top-level fenced block, so it cannot run")
        marker = MARKER.fullmatch(line)
    if marker:
        raise PageError(number, "a block must follow the marker directly")


def read_commands(block: Block) -> list[Command]:
    """Splits a `console` block into commands and their output."""
    if not block.lines or not block.lines[0].startswith("$ "):
        raise PageError(block.line, "a console block must begin with '$ '")
    commands: list[Command] = []
    for number, line in enumerate(block.lines, start=block.line + 1):
        if commands and commands[-1].text.endswith("\\"):
            commands[-1].text += f"\n{line}"
        elif line.startswith("$ "):
            commands.append(Command(number, line[2:]))
        else:
            commands[-1].expected.append(line)
    return commands


def read_steps(text: str) -> Iterator[Step]:
    """Yields the steps of a page. Rejects a shell block that is neither runnable nor marked."""
    for block in read_blocks(text):
        if block.marker and block.marker[1] == "file:":
            if block.language not in DATA_LANGUAGES or not re.fullmatch(r"\w[\w.-]*", block.marker[2]):
                raise PageError(block.line, "a file marker needs a plain file name and a block of data")
            yield File(block.marker[2], "".join(f"{line}\n" for line in block.lines))
        elif block.marker:
            needs = block.marker[2]
            if not all(need in REQUIREMENTS for need in re.split(r", | and ", needs)):
                raise PageError(block.line, f"a block may be skipped only if it needs one of: {', '.join(REQUIREMENTS)}")
            yield Skipped(block.line, needs)
        elif block.language == "console":
            yield from read_commands(block)
        elif block.language not in DATA_LANGUAGES:
            raise PageError(block.line, "this shell block is neither run nor marked: use a console block or '<!-- not run: needs ... -->'")


def matches(expected: list[str], actual: list[str]) -> bool:
    """Compares output line by line. Ignores empty lines and column widths; `...` matches any text within a line."""
    shown, printed = ([" ".join(line.split()) for line in lines if line.strip()] for lines in (expected, actual))
    patterns = [".*".join(map(re.escape, line.split("..."))) for line in shown]
    return len(patterns) == len(printed) and all(map(re.fullmatch, patterns, printed))


class Shell:
    """One bash process in a new process group, which also contains every process that the page starts."""

    def __init__(self, scratch: Path, tools: Path) -> None:
        self.scratch = scratch
        self.directory = scratch / "home"
        self.directory.mkdir()
        self.background_logs: list[Path] = []
        self.count = 0
        # The caller's KAFKA_* and MILENA_* variables, profiles and proxies must not affect the examples.
        environment = {"PATH": f"{tools}{os.pathsep}{os.environ['PATH']}", "HOME": str(self.directory), "LC_ALL": "C.UTF-8"}
        self.process = subprocess.Popen(
            ["bash", "--noprofile", "--norc", "-o", "pipefail"],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )

    def check(self, command: Command) -> None:
        """Runs a command. It must succeed and print the expected output, on standard output and standard error together."""
        status, path = self.execute(command.text)
        output = path.read_text(errors="replace").splitlines()
        if command.text.endswith("&") and not command.expected:
            # A background job prints at unpredictable times, so its output is only shown after a failure.
            self.background_logs.append(path)
            output = []
        if command.text.startswith("milena ready --wait") and status == "exit status 0":
            output = [line for line in output if not SLOW_START.match(line)]
        if status != "exit status 0" or not matches(command.expected, output):
            report = [f"$ {command.text}", f"--- result: {status}", "--- the page shows:", *command.expected, "--- actual output:", *output]
            for log in self.background_logs:
                report += ["--- last output of a background job:", *log.read_text(errors="replace").splitlines()[-20:]]
            raise PageError(command.line, "\n".join(report))

    def execute(self, text: str) -> tuple[str, Path]:
        """Waits for a command to end. Returns a description of its result and the file with its output."""
        assert self.process.stdin and self.process.stdout
        self.count += 1
        script, output = (self.scratch / f"{self.count}.{extension}" for extension in ("sh", "out"))
        script.write_text(f"{text}\n")
        output.touch()
        self.process.stdin.write(f"source {shlex.quote(str(script))} < /dev/null > {shlex.quote(str(output))} 2>&1; echo $?\n".encode())
        if not select.select([self.process.stdout], [], [], COMMAND_TIMEOUT_S)[0]:
            return f"still running after {COMMAND_TIMEOUT_S} s", output
        status = self.process.stdout.readline().decode().strip()
        return f"exit status {status}" if status else "the shell exited", output

    def running_jobs(self) -> str:
        """Lists the background jobs that are still running."""
        return self.execute("jobs -r")[1].read_text().strip()

    def close(self) -> None:
        """Kills the shell and every process that it started."""
        with self.process, contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)


def is_free(port: int) -> bool:
    """Returns whether no process listens on `port`. Binds the port, so it never connects to another program."""
    try:
        if socket.has_dualstack_ipv6():
            socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True).close()
        else:
            socket.create_server(("", port)).close()
    except OSError:
        return False
    return True


def wait_for_free_ports() -> None:
    """Ends the test if another process keeps one of the ports that the examples use."""
    deadline = time.monotonic() + PORT_TIMEOUT_S
    while busy := [port for port in PORTS if not is_free(port)]:
        if time.monotonic() > deadline:
            sys.exit(f"docs: the examples need ports that another process uses: {busy}")
        time.sleep(0.05)


def run_page(steps: list[Step], tools: Path) -> int:
    """Runs the steps of a page in order and returns the number of commands."""
    commands = [step for step in steps if isinstance(step, Command)]
    if not commands:
        return 0
    wait_for_free_ports()
    with tempfile.TemporaryDirectory(prefix="milena-docs-") as scratch, contextlib.closing(Shell(Path(scratch), tools)) as shell:
        for step in steps:
            if isinstance(step, File):
                (shell.directory / step.name).write_text(step.text)
            elif isinstance(step, Command):
                shell.check(step)
        if jobs := shell.running_jobs():
            raise PageError(commands[-1].line, f"the page does not stop its background jobs:\n{jobs}")
    return len(commands)


def link_tools(binary: Path, tools: Path) -> None:
    """Links the binary into `tools` under every name that the packages install."""
    names = subprocess.run([binary, "names"], check=True, capture_output=True, text=True).stdout.split()
    for name in ["milena", *names, *(f"{name}.sh" for name in names)]:
        (tools / name).symlink_to(binary)


def main() -> int:
    if len(sys.argv) != 2 or not os.access(sys.argv[1], os.X_OK) or not os.path.isfile(sys.argv[1]):
        sys.exit("usage: tests/docs/run.py PATH_OF_MILENA_BINARY")
    user_pages = sorted((ROOT / "docs/user").glob("*.md"))
    if not user_pages:
        sys.exit("docs: found no pages in docs/user")
    # An exception lets the running page kill its processes.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))

    failures = 0
    with tempfile.TemporaryDirectory(prefix="milena-docs-bin-") as tools:
        link_tools(Path(sys.argv[1]).resolve(), Path(tools))
        for page in [ROOT / "README.md", *user_pages, *OBJECT_STORAGE_PAGES]:
            name, started = page.relative_to(ROOT), time.monotonic()
            try:
                steps = list(read_steps(page.read_text(encoding="utf-8")))
                count = run_page(steps, Path(tools))
            except PageError as error:
                failures += 1
                print(f"FAILED   {name}:{error.line}: {error}", flush=True)
                continue
            print(f"ok       {name}: {count} commands in {time.monotonic() - started:.1f} s", flush=True)
            for step in steps:
                if isinstance(step, Skipped):
                    print(f"not run  {name}:{step.line}: needs {step.needs}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
