"""A storage class whose volumes are XFS file systems on loop devices, with a provisioner that expands them."""

import json
import os
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import NAMESPACE, apply, get, kubectl, run

CLASS = f"{NAMESPACE}-loop"
EXPANSION_SECONDS = 30
UNITS = {"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}


def size_of(quantity: str) -> int:
    """Returns the bytes of a quantity that has a binary suffix."""
    return int(quantity[:-2]) * UNITS[quantity[-2:]]


class Volume:
    """One PersistentVolume. `stack` removes it."""

    def __init__(self, stack: ExitStack, directory: Path, node: str, size: str) -> None:
        self.name, self.image, self.path = f"{CLASS}-{node}", directory / f"{node}.img", directory / node
        self.image.touch()
        os.truncate(self.image, size_of(size))
        self.path.mkdir()
        run("mkfs.xfs", "-q", self.image)
        self.device = run("losetup", "--find", "--show", self.image).strip()
        stack.callback(run, "losetup", "--detach", self.device)
        run("mount", self.device, self.path)
        stack.callback(run, "umount", self.path)
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
        spec = {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": CLASS}
        place = {"local": {"path": str(self.path)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
        apply("PersistentVolume", self.name, "v1", spec=spec | place)
        stack.callback(run, "kubectl", "delete", "persistentvolume", self.name)

    def expand(self, claim: str, size: str) -> None:
        """Does the work of a provider and a kubelet."""
        time.sleep(EXPANSION_SECONDS)
        os.truncate(self.image, size_of(size))
        run("losetup", "--set-capacity", self.device)
        run("xfs_growfs", self.path)
        capacity = {"capacity": {"storage": size}}
        kubectl("patch", "persistentvolume", self.name, "--patch", json.dumps({"spec": capacity}))
        kubectl("patch", "pvc", claim, "--subresource=status", "--patch", json.dumps({"status": capacity}))

    def provision(self, stop: threading.Event) -> None:
        """Expands the volume whenever its PVC requests more."""
        while not stop.wait(2):
            for claim in get("pvc").get("items", []):
                size, capacity = claim["spec"]["resources"]["requests"]["storage"], claim["status"].get("capacity")
                if claim["spec"].get("volumeName") == self.name and capacity and size_of(size) > size_of(capacity["storage"]):
                    self.expand(claim["metadata"]["name"], size)


@contextmanager
def volumes(nodes: list[str], size: str) -> Iterator[dict[str, Volume]]:
    """Provides one volume on each node."""
    with tempfile.TemporaryDirectory(prefix="milena-volumes-") as directory, ExitStack() as stack:
        options = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        apply("StorageClass", CLASS, "storage.k8s.io/v1", allowVolumeExpansion=True, **options)
        stack.callback(run, "kubectl", "delete", "storageclass", CLASS)
        yield {node: Volume(stack, Path(directory), node, size) for node in nodes}
