"""Which replica of a service without volumes is kept when a lost host returns."""

from functools import partial

from ..cluster import Cluster
from ..common import expect, wait_until
from ..common.hosts import Host, partitioned
from .steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    eventually,
    expect_running,
)

HEALTH = ["--health-http", "80/ok", "--health-interval", "500ms", "--health-on-failure", "none"]


def test_heal_keeps_only_healthy_original(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    originals = _start_on_n2(cluster, "healthy", "failing")
    with partitioned(n2):
        replacements = {job: _healthy_server(n3, job) for job in originals}
        n2.cli("exec", "failing", "rm", "/failing/ok")
        eventually(
            "the original to fail its check",
            lambda: _health(n2, "failing"),
            ["unhealthy"],
            interval=0.1,
        )
    _expect_survivor(cluster, "healthy", n2, originals["healthy"], loser=n3)
    _expect_survivor(cluster, "failing", n3, replacements["failing"], loser=n2)


def test_heal_drops_rebooted_original(cluster: Cluster) -> None:
    """The host boots before its link is back, and so starts its replica again."""
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster, "web")
    with partitioned(n2):
        replacement = _healthy_server(n3, "web")
        n2.power_off()
        n2.boot()
        _healthy_server(n2, "web")
    _expect_survivor(cluster, "web", n3, replacement, loser=n2)


def test_replacement_restarts_while_original_is_lost(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster, "web")
    n2.power_off()
    _healthy_server(n3, "web")
    before = _epochs(n3)
    n3.power_off()
    n3.boot()
    _healthy_server(n3, "web")
    expect("the replacement keeps its claim", _epochs(n3), before)


def _epochs(host: Host) -> list[int]:
    tasks = host.items("ps", "-a", "web")
    return [task["epoch"] for task in tasks if task["node_name"] == host.name]


def _server(job: str) -> list[str]:
    return ["httpd", "-f", "-h", f"/{job}"]


def _start_on_n2(cluster: Cluster, *jobs: str) -> dict[str, list[str]]:
    """Start the services, and leave n3 as the only place for their replacements."""
    n1, n2, n3 = cluster.hosts
    n1.cli("node", "cordon", n1.name)
    with cluster.cordoned(n3):
        for job in jobs:
            options = ["-d", "--name", job, "--replicas", "1", "--stop-timeout", "1", *HEALTH]
            serve = f"mkdir -p /{job}; touch /{job}/ok; exec {' '.join(_server(job))}"
            n1.cli(*RUN, *options, BUSYBOX, "sh", "-ec", serve)
        servers = {job: _healthy_server(n2, job) for job in jobs}
    for job in jobs:
        eventually("n3 to know the replica", partial(n3.running_on, job), [n2.name])
    return servers


def _health(host: Host, job: str) -> list[str]:
    tasks = [task for task in host.listed("tasks", job=job) if task["node_name"] == host.name]
    return [task["health"]["state"] for task in tasks if task.get("health")]


def _healthy_server(host: Host, job: str) -> list[str]:
    """Wait for a healthy replica on the host, and return its process id."""
    server = wait_until(f"{job} on {host.name}", lambda: host.processes(*_server(job)), TIMEOUT)
    eventually(f"the health of {job} on {host.name}", lambda: _health(host, job), ["healthy"])
    return server[:1]


def _expect_survivor(
    cluster: Cluster, job: str, host: Host, server: list[str], loser: Host
) -> None:
    command = _server(job)
    wait_until(f"{job} on {loser.name} to stop", lambda: not loser.processes(*command), TIMEOUT)
    expect_running(cluster, job, host)
    expect("the surviving process", host.processes(*command)[:1], server)
