#!/usr/bin/env python3
"""Prints the software bill of materials of a package as a CycloneDX document.

Usage: sbom.py PACKAGE, run from the repository
"""

import json
import subprocess
import sys


def dependencies(package: str) -> list[tuple[str, str, str]]:
    """Returns the name, version and licence of every crate that the package depends on."""
    arguments = ["cargo", "tree", "--locked", "--package", package, "--edges", "normal,build"]
    arguments += ["--prefix", "none", "--format", "{p}|{l}"]
    text = subprocess.run(arguments, check=True, capture_output=True, text=True).stdout
    crates = set()
    for line in text.splitlines():
        crate, _, licence = line.removesuffix(" (*)").partition("|")
        name, version, *_ = crate.split(" ")
        crates.add((name, version.removeprefix("v"), licence.replace("/", " OR ")))
    return sorted(crates)


def component(name: str, version: str, licence: str) -> dict[str, object]:
    """Returns the CycloneDX component for a crate."""
    described: dict[str, object] = {"type": "library", "name": name, "version": version}
    described["purl"] = f"pkg:cargo/{name}@{version}"
    if licence:
        described["licenses"] = [{"expression": licence}]
    return described


def main() -> None:
    """Prints the document."""
    components = [component(*crate) for crate in dependencies(sys.argv[1])]
    document = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "components": components}
    json.dump(document, sys.stdout, indent=1)
    print()


if __name__ == "__main__":
    main()
