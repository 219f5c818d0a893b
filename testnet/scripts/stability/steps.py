"""The hosts and common steps of the stability tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ..cluster import Cluster
from ..common import wait_until
from ..common.hosts import Host
from ..frameworks.wire import Json
from ..hardware.host import CAN_LIMIT, FaultyHost, Hardware
from ..volumes.steps import BUSYBOX, RUN, TIMEOUT, eventually
from .programs import READY

MEMORY_MIB = 512
PIDS = 1024
SERVICE = "--replicas=1"

needs_limits = pytest.mark.skipif(not CAN_LIMIT, reason="a small host needs cgroup v1")


class SmallHost(FaultyHost):
    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(Hardware(memory_mib=MEMORY_MIB), binary, scratch, number, disk_bytes)
        self._limit("pids", max=PIDS)


def submit(host: Host, job: str, script: str, *flags: str) -> None:
    host.cli(*RUN, "-d", "--name", job, "--stop-timeout=0", *flags, BUSYBOX, "sh", "-c", script)


@contextmanager
def placing_on(cluster: Cluster, host: Host) -> Iterator[None]:
    """Unlike a constraint, this lets the tasks move later."""
    with cluster.cordoned(*(other for other in cluster.hosts if other is not host)):
        yield


def wait_until_running(cluster: Cluster, job: str, host: Host) -> None:
    eventually(
        f"all hosts to see {job} on {host.name}",
        lambda: [observer.running_on(job) for observer in cluster.powered],
        [[host.name]] * len(cluster.powered),
    )


def wait_for_memory(host: Host, job: str) -> None:
    wait_until(f"{job} to have its memory", lambda: READY in host.cli("logs", job).stdout, TIMEOUT)


def idle(seconds: int) -> str:
    """Return a script that `sleepers` finds by this number."""
    return f"exec sleep {seconds}"


def sleepers(cluster: Cluster, seconds: int) -> dict[str, list[str]]:
    """Return the process ids of `idle(seconds)` by host, according to the kernel."""
    found = {host.name: host.processes("sleep", str(seconds)) for host in cluster.powered}
    return {name: pids for name, pids in found.items() if pids}


def node_view(observer: Host, host: Host) -> Json:
    return next(node for node in observer.listed("nodes") if node["name"] == host.name)


def is_lost(observer: Host, host: Host) -> bool:
    """The state `dead` comes earlier. A node's capacity counts until it is lost."""
    return node_view(observer, host).get("free") is None


def conditions(observer: Host, host: Host) -> list[str]:
    return list((node_view(observer, host).get("details") or {}).get("conditions", []))


def wait_for_condition(observer: Host, host: Host, condition: str) -> None:
    wait_until(f"{condition} on {host.name}", lambda: condition in conditions(observer, host))
