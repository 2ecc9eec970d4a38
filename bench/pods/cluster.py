"""Helpers for the measurements on the cluster from `make kubernetes`. Faults need its native form, whose nodes are processes."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path.home() / ".cache/milena"
RUN = CACHE / "kubernetes/run"
NAMESPACE = os.environ.get("BENCH_NAMESPACE", "bench")
BOOTSTRAP = f"demo-bootstrap.{NAMESPACE}.svc:9092"
INSIDE = str(ROOT / "hack/kubernetes/inside.sh")
DEADLINE_SECONDS = 180

type Json = dict[str, Any]


def run(*command: str | Path, text: str | None = None) -> str:
    """Returns the output of a command. Its errors are shown."""
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def kubectl(*arguments: str, text: str | None = None) -> str:
    """Runs kubectl in the namespace of the measurement."""
    return run("kubectl", f"--namespace={NAMESPACE}", *arguments, text=text)


def get(name: str, *options: str) -> Json:
    """Returns an object or a list, or nothing if it does not exist."""
    found: Json = json.loads(kubectl("get", name, *options, "--ignore-not-found", "--output=json") or "{}")
    return found


def apply(kind: str, name: str, api_version: str = "kafka.milena.dev/v1alpha1", **fields: object) -> None:
    """Applies an object."""
    manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}}
    kubectl("apply", "--filename=-", text=json.dumps(manifest | fields))


def apply_cluster(name: str = "demo", **spec: object) -> None:
    """Applies a KafkaCluster, by default of three brokers."""
    apply("KafkaCluster", name, spec={"brokers": 3, "deleteClaims": True, "storage": {"size": "1Gi"}} | spec)


def apply_topic(name: str, **spec: object) -> None:
    """Applies a KafkaTopic of the cluster `demo`, and waits until it is ready."""
    apply("KafkaTopic", name, spec={"clusterRef": {"name": "demo"}, "deletionDelaySeconds": 0} | spec)
    kubectl("wait", "--for=condition=Ready", f"kafkatopic/{name}", f"--timeout={DEADLINE_SECONDS}s")


def watch(objects: list[str], fields: str) -> Iterator[list[str]]:
    """Yields the fields of the objects whenever they change. Polling with kubectl would take a core from the cluster."""
    options = ["--watch", f"--request-timeout={DEADLINE_SECONDS}s", f'--output=jsonpath={fields}{{"\\n"}}']
    command = ["kubectl", f"--namespace={NAMESPACE}", "get", *objects, *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        try:
            yield from (line.split() for line in process.stdout)
        finally:
            process.terminate()
    raise TimeoutError(f"the watch of {objects} has ended")


def await_conditions(*kinds: str, name: str = "demo") -> None:
    """Waits until these conditions of a cluster are true at its latest generation."""
    statuses = " ".join(f'{{.status.conditions[?(@.type=="{kind}")].status}}' for kind in kinds)
    changes = watch([f"kafkacluster/{name}"], "{.metadata.generation} {.status.observedGeneration} " + statuses)
    next(it for it in changes if it[1:] == [it[0], *["True"] * len(kinds)])


def until[T](what: str, probe: Callable[..., T | None], *arguments: object) -> T:
    """Polls until `probe` returns a true value."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (found := probe(*arguments)):
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {DEADLINE_SECONDS} s")
        time.sleep(0.5)
    return found


def partitions(topic: str) -> list[Json]:
    """Returns the leader and the replicas of each partition, as a client sees them."""
    listed = subprocess.run([INSIDE, "kcat", "-b", BOOTSTRAP, "-LJ", "-t", topic], capture_output=True, check=False)
    return json.loads(listed.stdout)["topics"][0]["partitions"] if listed.returncode == 0 else []


def is_in_sync(topic: str) -> bool:
    """Returns true if all replicas of the topic are in sync."""
    found = partitions(topic)
    return bool(found) and all(len(it["isrs"]) == len(it["replicas"]) for it in found)


@contextmanager
def namespace() -> Iterator[None]:
    """Provides the namespace of the measurement."""
    run("kubectl", "create", "namespace", NAMESPACE)
    try:
        yield
    finally:
        run("kubectl", "delete", "namespace", NAMESPACE)


@contextmanager
def stopped(*process_ids: int) -> Iterator[None]:
    """Freezes processes."""
    for process in process_ids:
        os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in process_ids:
            os.kill(process, signal.SIGCONT)


class Broker:
    """The pod of a broker, with the processes that run it."""

    def __init__(self, number: int) -> None:
        self.name = f"demo-broker-{number}"
        pod = get(f"pod/{self.name}")
        self.node: str = pod["spec"]["nodeName"]
        self.kubelet = int((RUN / f"pid/kubelet-{self.node}").read_text().split()[0])
        container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        tasks = run("ctr", "-a", RUN / f"nodes/{self.node}/containerd.sock", "-n", "k8s.io", "task", "list")
        self.process = next(int(line.split()[1]) for line in tasks.splitlines() if line.startswith(container))

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Freezes the broker and its kubelet. The kernel still accepts connections."""
        with stopped(self.kubelet, self.process):
            yield

    @contextmanager
    def disconnected(self) -> Iterator[None]:
        """Drops all packets in the pod's network namespace, and freezes its kubelet."""
        chains = "".join(f"chain {it} {{ type filter hook {it} priority 0; policy drop; }};" for it in ("input", "output"))
        with stopped(self.kubelet), self.filtered(chains):
            yield

    @contextmanager
    def filtered(self, chains: str) -> Iterator[None]:
        """Adds nftables chains to the pod's network namespace."""
        nft = ("nsenter", f"--target={self.process}", "--net", "nft")
        run(*nft, f"table inet fault {{ {chains} }}")
        try:
            yield
        finally:
            run(*nft, "delete table inet fault")
