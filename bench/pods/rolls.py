"""Measures the effect of repeated rolling updates of three brokers on clients, on the cluster from `make kubernetes`.

Each table row is one image change. It shows the time until all pods are replaced and the KafkaCluster is Ready again, and the
longest time without an acknowledgement in a partition for the Java client and for librdkafka. Both produce at a steady rate with default
settings. The first lines show how long three new brokers take from `kubectl apply` to Ready.

Usage: rolls.py COUNT
"""

import statistics
import sys
import time

from clients import FAMILIES, PARTITIONS, Client, now
from cluster import CACHE, ROOT, apply_cluster, apply_topic, await_conditions, get, kubectl, namespace, run, watch

IMAGES = ("localhost/milena-broker:dev", "localhost/milena-broker:rolls-next")
STARTS = 5


def load_next_image() -> None:
    """Loads the broker image under a second tag, which Kubernetes treats as a different image."""
    archive = next(it for it in (CACHE / "images", CACHE / "kubernetes/images") if (it / "milena-broker.tar").exists())
    copy = archive / "milena-broker-rolls.tar"
    copy.unlink(missing_ok=True)
    source, target = f"oci-archive:{archive}/milena-broker.tar", f"oci-archive:{copy}:{IMAGES[1]}"
    run("skopeo", "--insecure-policy", "copy", "--quiet", source, target)
    run(ROOT / "hack/kubernetes/load.sh", copy)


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
    await_conditions("Ready", name=name)
    ready_at = time.monotonic()
    pods = get("pods", f"--selector=kafka.milena.dev/cluster={name}")["items"]
    images = [pod["spec"]["containers"][0]["image"] for pod in pods]
    assert images == [image] * 3, f"Ready with {images}"
    return ready_at


def summarize(seconds: list[float]) -> str:
    """Returns the median and the maximum."""
    return f"median {statistics.median(seconds):.1f} s, maximum {max(seconds):.1f} s"


def start() -> None:
    """Measures the start time of new clusters. Reusing a name would add the wait for old DNS records to expire."""
    running, ready = [], []
    for name in [*(f"start{number}" for number in range(1, STARTS)), "demo"]:
        kubectl("delete", "kafkaclusters", "--all", "--cascade=foreground")
        time.sleep(2)  # Let Kubernetes finish its clean-up.
        apply_cluster(name, image=IMAGES[0])
        began = time.monotonic()
        running.append(await_running(name) - began)
        ready.append(await_ready(name, IMAGES[0]) - began)
    print(f"three brokers applied -> pods Running: {summarize(running)}")
    print(f"three brokers applied -> Ready: {summarize(ready)}", flush=True)


def main(count: int) -> None:
    """Prints the table."""
    load_next_image()
    start()
    for family in FAMILIES:
        apply_topic(family, partitions=PARTITIONS)
    clients = [Client(family, "produce", 1000) for family in FAMILIES]
    for client in clients:
        client.await_records(0)
    print("| roll | ready again, s | java, longest gap, ms | librdkafka, longest gap, ms |\n|---|---|---|---|")
    durations = []
    for number in range(1, count + 1):
        time.sleep(2)  # Let the clients reach their steady rate before the roll.
        since, image = now(), IMAGES[number % 2]
        apply_cluster(image=image)
        began = time.monotonic()
        durations.append(await_ready("demo", image) - began)
        time.sleep(1)  # Wait for the last acknowledgements of the roll.
        gaps = " | ".join(f"{client.longest_gap_ms(since):.0f}" for client in clients)
        print(f"| {number} | {durations[-1]:.1f} | {gaps} |", flush=True)
    print(f"ready again: {summarize(durations)}")
    for client in clients:
        client.finish()
        print(f"{client.name}: {len(client.numbers)} records acknowledged, {client.errors} errors")


if __name__ == "__main__":
    with namespace():
        main(int(sys.argv[1]))
