#!/usr/bin/env python3
"""Prints the line coverage of core, storage and server, and writes the lines that no test ran to DIRECTORY/uncovered.txt.

Usage: report.py DIRECTORY, where DIRECTORY has the profiles of `make coverage`. Test code does not count.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

CRATES = ("core", "storage", "server")
ROOT = Path(__file__).resolve().parents[2]
# Only tests use the simulated disk.
TEST_FILE = re.compile(r"(/tests|/storage/src/disk/(memory|crash|volume|name))[/.]")
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(pub(\(\w+\))? )?mod \w+ \{", re.MULTILINE)


def output(*command: str | Path) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def llvm_tools(cache: Path) -> Path:
    """Returns the directory of the LLVM tools that can read the compiler's profiles, and installs them if they are missing."""
    version = output("rustc", "-vV").split("LLVM version: ")[1].split(".")[0]
    prefix = cache / "tools" / f"llvm-{version}"
    if not (prefix / "bin" / "llvm-cov").exists():
        channel = ["--override-channels", "--channel", "conda-forge"]
        output("micromamba", "create", "--yes", "--quiet", "--prefix", prefix, *channel, f"llvm-tools={version}")
    return prefix / "bin"


def programs() -> list[str]:
    """Returns the instrumented programs, which are built already."""
    messages = output("cargo", "test", "--locked", "--workspace", "--no-run", "--quiet", "--message-format=json")
    tests = [path for line in messages.splitlines() if (path := json.loads(line).get("executable"))]
    return tests + [f"{os.environ['CARGO_TARGET_DIR']}/debug/{name}" for name in ("milena", "milena-broker")]


def counts(lcov: str) -> dict[Path, dict[int, int]]:
    """Returns how often each line of each file ran."""
    files: dict[Path, dict[int, int]] = {}
    for record in lcov.split("SF:")[1:]:
        lines = re.findall(r"^DA:(\d+),(\d+)", record, re.MULTILINE)
        files[Path(record.splitlines()[0])] = {int(number): int(count) for number, count in lines}
    return files


def main(directory: Path) -> None:
    tools, merged = llvm_tools(directory.parent), directory / "merged.profdata"
    output(tools / "llvm-profdata", "merge", "--sparse", "--output", merged, *directory.glob("*.profraw"))
    objects = [f"--object={path}" for path in programs()]
    files = counts(output(tools / "llvm-cov", "export", "--format=lcov", "--skip-functions", f"--instr-profile={merged}", *objects))
    uncovered: list[str] = []
    print("| Crate | Lines | Covered |\n|---|---|---|")
    for crate in CRATES:
        total, before = 0, len(uncovered)
        for path in sorted(path for path in files if path.is_relative_to(ROOT / "broker" / crate / "src")):
            name = path.relative_to(ROOT)
            if TEST_FILE.search(str(name)):
                continue
            source = TEST_MODULE.split(path.read_text())[0].splitlines()
            lines = {number: count for number, count in files[path].items() if number <= len(source)}
            total += len(lines)
            uncovered += [f"{name}:{number}: {source[number - 1].strip()}\n" for number, count in lines.items() if count == 0]
        print(f"| `{crate}` | {total:,} | {1 - (len(uncovered) - before) / total:.1%} |")
    (directory / "uncovered.txt").write_text("".join(uncovered))
    print(f"\nThe lines that no test ran are in {directory / 'uncovered.txt'}.")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
