"""Measures the effect of repeated rolling updates of three brokers on clients, on the cluster from `make kubernetes`.

Each table row is one image change. It shows the time until all pods are replaced and the KafkaCluster is Ready again, and the
longest time without an acknowledgement for the Java client and for librdkafka. Both produce at a steady rate with default
settings. The first lines show how long three new brokers take from `kubectl apply` to Ready.

Usage: rolls.py COUNT
"""

import json
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path.home() / ".cache/milena"
NAMESPACE = "rolls"
IMAGES = ("localhost/milena-broker:dev", "localhost/milena-broker:rolls-next")
PARTITIONS, RATE = 6, 500
DEADLINE_SECONDS = 180
STARTS = 5


def kubectl(*arguments: str, text: str | None = None) -> str:
    """Runs kubectl in the namespace of the measurement."""
    command = ["kubectl", f"--namespace={NAMESPACE}", *arguments]
    return subprocess.run(command, input=text, capture_output=True, text=True, check=True).stdout


def load_next_image() -> None:
    """Loads the broker image under a second tag, which Kubernetes treats as a different image."""
    archive = next(it for it in (CACHE / "images", CACHE / "kubernetes/images") if (it / "milena-broker.tar").exists())
    copy = archive / "milena-broker-rolls.tar"
    copy.unlink(missing_ok=True)
    source, target = f"oci-archive:{archive}/milena-broker.tar", f"oci-archive:{copy}:{IMAGES[1]}"
    subprocess.run(["skopeo", "--insecure-policy", "copy", "--quiet", source, target], check=True)
    subprocess.run([ROOT / "hack/kubernetes/load.sh", copy], check=True, stdout=subprocess.DEVNULL)


def apply(name: str, image: str) -> None:
    """Applies a KafkaCluster of three brokers with this image."""
    spec = {"brokers": 3, "image": image, "deleteClaims": True, "storage": {"size": "1Gi"}}
    kind = {"apiVersion": "kafka.milena.dev/v1alpha1", "kind": "KafkaCluster", "metadata": {"name": name}}
    kubectl("apply", "--filename=-", text=json.dumps(kind | {"spec": spec}))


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


def await_running(name: str) -> float:
    """Returns the time at which Kubernetes reports all three pods as running."""
    running: set[str] = set()
    changes = watch(["pods", f"--selector=kafka.milena.dev/cluster={name}"], "{.metadata.name} {.status.phase}")
    while len(running) < 3:
        pod, phase = next(changes)
        if phase == "Running":
            running.add(pod)
    return time.monotonic()


def await_ready(name: str, image: str) -> float:
    """Returns the time at which the cluster is Ready at its latest generation. All brokers must then run the image."""
    fields = '{.metadata.generation} {.status.observedGeneration} {.status.conditions[?(@.type=="Ready")].status}'
    next(it for it in watch([f"kafkacluster/{name}"], fields) if it[1:] == [it[0], "True"])
    ready_at = time.monotonic()
    pods = json.loads(kubectl("get", "pods", f"--selector=kafka.milena.dev/cluster={name}", "--output=json"))["items"]
    images = [pod["spec"]["containers"][0]["image"] for pod in pods]
    assert images == [image] * 3, f"Ready with {images}"
    return ready_at


def summarize(seconds: list[float]) -> str:
    """Returns the median and the maximum."""
    return f"median {statistics.median(seconds):.1f} s, maximum {max(seconds):.1f} s"


class Client:
    """A producer that writes to the topic named after its family and records the time of each acknowledgement."""

    def __init__(self, family: str, command: list[str]) -> None:
        inside = str(ROOT / "hack/kubernetes/inside.sh")
        bootstrap = f"demo-bootstrap.{NAMESPACE}.svc:9092"
        arguments = [inside, *command, bootstrap, family, str(PARTITIONS), str(RATE)]
        self.family, self.errors = family, 0
        self.acknowledged: list[float] = []
        self.process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.reader = threading.Thread(target=self.read)
        self.reader.start()

    def read(self) -> None:
        """Records the time of each acknowledgement in microseconds and counts errors."""
        assert self.process.stdout
        for line in self.process.stdout:
            kind, _, _, moment, *_ = line.split()
            if kind == "A":
                self.acknowledged.append(int(moment))
            else:
                self.errors += 1
                print(line, file=sys.stderr, end="")

    def longest_gap_ms(self, since: int) -> float:
        """Returns the longest time without an acknowledgement after `since`."""
        moments = sorted(moment for moment in self.acknowledged if moment >= since)
        gaps = (later - earlier for earlier, later in zip(moments, moments[1:], strict=False))
        return max(gaps, default=0) / 1000

    def finish(self) -> None:
        """Stops the producer after it has a response for every record."""
        assert self.process.stdin
        self.process.stdin.close()
        self.process.wait()
        self.reader.join()


def start() -> None:
    """Measures the start time of new clusters. Reusing a name would add the wait for old DNS records to expire."""
    subprocess.run(["kubectl", "create", "namespace", NAMESPACE], check=True, stdout=subprocess.DEVNULL)
    running, ready = [], []
    for name in [*(f"start{number}" for number in range(1, STARTS)), "demo"]:
        kubectl("delete", "kafkaclusters", "--all", "--cascade=foreground")
        time.sleep(2)  # Let Kubernetes finish its clean-up.
        apply(name, IMAGES[0])
        began = time.monotonic()
        running.append(await_running(name) - began)
        ready.append(await_ready(name, IMAGES[0]) - began)
    print(f"three brokers applied -> pods Running: {summarize(running)}")
    print(f"three brokers applied -> Ready: {summarize(ready)}", flush=True)


def main(count: int) -> None:
    """Prints the table."""
    load_next_image()
    start()
    for family in ("java", "librdkafka"):
        topic = {"clusterRef": {"name": "demo"}, "partitions": PARTITIONS}
        kind = {"apiVersion": "kafka.milena.dev/v1alpha1", "kind": "KafkaTopic", "metadata": {"name": family}}
        kubectl("apply", "--filename=-", text=json.dumps(kind | {"spec": topic}))
        kubectl("wait", "--for=condition=Ready", f"kafkatopic/{family}", "--timeout=60s")
    programs, classes = ROOT / "bench/clients", f"{CACHE}/kafka/libs/*"
    clients = [
        Client("java", ["java", "-Xmx512m", "-Dlog4j2.level=ERROR", "-cp", classes, str(programs / "Produce.java")]),
        Client("librdkafka", [str(CACHE / "clients/venv/bin/python"), str(programs / "produce.py")]),
    ]
    while not all(client.acknowledged for client in clients):
        time.sleep(0.1)
    print("| roll | ready again, s | java, longest gap, ms | librdkafka, longest gap, ms |\n|---|---|---|---|")
    durations = []
    for number in range(1, count + 1):
        time.sleep(2)  # Let the clients reach their steady rate before the roll.
        since, image = time.time_ns() // 1000, IMAGES[number % 2]
        apply("demo", image)
        began = time.monotonic()
        durations.append(await_ready("demo", image) - began)
        time.sleep(1)  # Wait for the last acknowledgements of the roll.
        gaps = " | ".join(f"{client.longest_gap_ms(since):.0f}" for client in clients)
        print(f"| {number} | {durations[-1]:.1f} | {gaps} |", flush=True)
    print(f"ready again: {summarize(durations)}")
    for client in clients:
        client.finish()
        print(f"{client.family}: {len(client.acknowledged)} records acknowledged, {client.errors} errors")
    subprocess.run(["kubectl", "delete", "namespace", NAMESPACE], check=True, stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    main(int(sys.argv[1]))
