"""Common steps of the data tests."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ..cluster import Cluster
from ..common import Arg
from ..common.hosts import Host, partitioned, wait_for_members
from ..kubernetes.kubectl import IDLE, IMAGE
from ..volumes.steps import BUSYBOX, daemon, eventually, expect_running, record, start_service

MOUNT = ["-v", "ledger:/data"]


def on(host: Host) -> list[str]:
    return ["--constraint", f"node.hostname=={host.name}"]


def expect_output(host: Host, task: str, script: str, expected: str) -> None:
    """Wait until the task runs and the script prints these words in it."""

    def output() -> str:
        return " ".join(host.cli("exec", task, "sh", "-ec", script).stdout.split())

    eventually(f"`{script}` in {task}", output, expected)


def start_database(
    cluster: Cluster, home: Host, *flags: Arg, name: str = "db", volume: str = "ledger"
) -> None:
    """Start a service whose volume, on `home`, has the file `rows` with the row `old`."""
    with cluster.cordoned(*(host for host in cluster.hosts if host is not home)):
        start_service(cluster, name, "-v", f"{volume}:/data", "--update-monitor", "100ms", *flags)
        expect_running(cluster, name, home)
    cluster.first.cli("exec", name, "sh", "-ec", record("rows", "old"))


def expect_rows(cluster: Cluster, expected: str = "old", task: str = "db") -> None:
    expect_output(cluster.first, task, "cat /data/rows || :", expected)


def warns_of(host: Host, name: str) -> bool:
    return any(name in warning for warning in host.read("status")["warnings"])


def expect_everywhere(cluster: Cluster, name: str, *listing: str) -> None:
    """Wait until this listing has the name on every host."""

    def listed() -> bool:
        return all(name in [it["name"] for it in host.items(*listing)] for host in cluster.hosts)

    eventually(f"all hosts to list {name}", listed, True)


@contextmanager
def isolated(cluster: Cluster, host: Host) -> Iterator[None]:
    """Partition the host. The block starts before any node has noticed."""
    with partitioned(host):
        yield
    wait_for_members(cluster.hosts)


def claim(name: str) -> dict[str, Any]:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    kind = "PersistentVolumeClaim"
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def workload(kind: str, name: str, claimed: str, **spec: object) -> dict[str, Any]:
    """Return a workload whose pods mount the claim at /data."""
    mounts = [{"name": "data", "mountPath": "/data"}]
    main = {"name": "main", "image": IMAGE, "command": ["sh", "-c", IDLE], "volumeMounts": mounts}
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": claimed}}
    labels = {"app": name}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [main], "volumes": [volume]}}
    spec = {"selector": {"matchLabels": labels}, "template": pod, **spec}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def project(
    cluster: Cluster, name: str, services: dict[str, Any], files: dict[str, str], **top: object
) -> Callable[..., str]:
    """Write a project, and return a function that runs `starling compose` on it."""
    defaults = {"image": BUSYBOX, "pull_policy": "never", "command": daemon()}
    services = {key: {**defaults, **service} for key, service in services.items()}
    text = json.dumps({"services": services, **top})
    file = cluster.write(name, {"compose.yaml": text, **files}) / "compose.yaml"
    return lambda *args: cluster.first.cli("compose", "-f", file, *args).stdout
