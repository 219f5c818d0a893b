"""Which replica of a service without volumes is kept when a lost host returns."""

from collections.abc import Iterator
from contextlib import contextmanager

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

SERVER = ["httpd", "-f", "-h", "/www"]
SERVE = f"mkdir -p /www; touch /www/ok; exec {' '.join(SERVER)}"
HEALTH = ["--health-http", "80/ok", "--health-interval", "200ms", "--health-on-failure", "none"]


def test_heal_keeps_healthy_original(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    original = _start_on_n2(cluster)
    with _replaced_on_n3(cluster):
        pass
    _expect_survivor(cluster, n2, original, loser=n3)


def test_heal_drops_unhealthy_original(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster)
    with _replaced_on_n3(cluster) as replacement:
        n2.cli("exec", "web", "rm", "/www/ok")
        eventually(
            "the original to fail its check", lambda: _health(n2), ["unhealthy"], interval=0.1
        )
    _expect_survivor(cluster, n3, replacement, loser=n2)


def test_heal_drops_draining_original(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster)
    with _replaced_on_n3(cluster) as replacement:
        n2.cli("node", "drain", n2.name)
    _expect_survivor(cluster, n3, replacement, loser=n2)


def test_heal_drops_rebooted_original(cluster: Cluster) -> None:
    """The host boots before its link is back, and so starts its replica again."""
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster)
    with _replaced_on_n3(cluster) as replacement:
        n2.power_off()
        n2.boot()
        _healthy_server(n2)
    _expect_survivor(cluster, n3, replacement, loser=n2)


def test_replacement_restarts_while_original_is_lost(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    _start_on_n2(cluster)
    n2.power_off()
    _healthy_server(n3)
    before = _epochs(n3)
    n3.power_off()
    n3.boot()
    _healthy_server(n3)
    expect("the replacement keeps its claim", _epochs(n3), before)


def _start_on_n2(cluster: Cluster) -> list[str]:
    """Start the service, and leave n3 as the only place for its replacement."""
    n1, n2, n3 = cluster.hosts
    n1.cli("node", "cordon", n1.name)
    with cluster.cordoned(n3):
        options = ["-d", "--name", "web", "--replicas", "1", "--stop-timeout", "1", *HEALTH]
        n1.cli(*RUN, *options, BUSYBOX, "sh", "-ec", SERVE)
        server = _healthy_server(n2)
    eventually("n3 to know the replica", lambda: n3.running_on("web"), [n2.name])
    return server


@contextmanager
def _replaced_on_n3(cluster: Cluster) -> Iterator[list[str]]:
    _, n2, n3 = cluster.hosts
    with partitioned(n2):
        yield _healthy_server(n3)


def _epochs(host: Host) -> list[int]:
    tasks = host.items("ps", "-a", "web")
    return [task["epoch"] for task in tasks if task["node_name"] == host.name]


def _health(host: Host) -> list[str]:
    tasks = [task for task in host.listed("tasks", job="web") if task["node_name"] == host.name]
    return [task["health"]["state"] for task in tasks if task.get("health")]


def _healthy_server(host: Host) -> list[str]:
    """Wait for a healthy replica on the host, and return its process id."""
    server = wait_until(f"httpd on {host.name}", lambda: host.processes(*SERVER), TIMEOUT)
    eventually(f"the replica's health on {host.name}", lambda: _health(host), ["healthy"])
    return server[:1]


def _expect_survivor(cluster: Cluster, host: Host, server: list[str], loser: Host) -> None:
    wait_until(f"httpd on {loser.name} to stop", lambda: not loser.processes(*SERVER), TIMEOUT)
    expect_running(cluster, "web", host)
    expect("the surviving process", host.processes(*SERVER)[:1], server)
