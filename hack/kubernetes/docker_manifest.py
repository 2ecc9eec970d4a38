#!/usr/bin/env python3
"""Adds manifest.json to the OCI archive of one image. Docker's classic image store cannot load an archive without it.

Usage: docker_manifest.py ARCHIVE
"""

import io
import json
import sys
import tarfile
from typing import Any


def blob(descriptor: dict[str, str]) -> str:
    """Returns the path in the archive to which an OCI descriptor refers."""
    return "blobs/" + descriptor["digest"].replace(":", "/")


def read(archive: tarfile.TarFile, path: str) -> Any:
    """Parses a JSON file of the archive."""
    file = archive.extractfile(path)
    assert file, f"{path} is not a regular file"
    return json.load(file)


def main() -> None:
    """Appends the file. Programs that read OCI archives ignore it."""
    with tarfile.open(sys.argv[1]) as archive:
        (image,) = read(archive, "index.json")["manifests"]
        manifest = read(archive, blob(image))
    entry = {
        "Config": blob(manifest["config"]),
        "RepoTags": [image["annotations"]["org.opencontainers.image.ref.name"]],
        "Layers": [blob(layer) for layer in manifest["layers"]],
    }
    contents = json.dumps([entry]).encode()
    header = tarfile.TarInfo("manifest.json")
    header.size = len(contents)
    with tarfile.open(sys.argv[1], "a") as archive:
        archive.addfile(header, io.BytesIO(contents))


if __name__ == "__main__":
    main()
