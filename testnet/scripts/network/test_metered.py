"""Metered links: little idle traffic, while work and failover go on."""

import time

import pytest

from ..common import wait_until
from .steps import CHECKED, expect_connected, ready_tasks, start_service

pytestmark = pytest.mark.breadth

# Longer than the interval of the checks, and far longer than the usual failure timeout.
IDLE_SECONDS = 25
FAILOVER_SECONDS = 60


def states(host):
    return {node["name"]: node["state"] for node in host.listed("nodes")}


@pytest.mark.destroys_cluster
def test_idle_nodes_stay_ready_and_a_dead_one_is_replaced(cluster):
    n1, n2, n3 = cluster.hosts
    n1.cli("network", "configure", "--metered")
    with cluster.cordoned(n1, n3):
        start_service(cluster, "moved", "--replicas", "1", *CHECKED)
        assert set(ready_tasks(cluster, "moved")) == {n2.name}
    for _ in range(IDLE_SECONDS):
        assert set(states(n3).values()) == {"ready"}
        time.sleep(1)
    expect_connected(cluster)

    n2.power_off()
    wait_until("a replacement", lambda: set(n1.running_on("moved")) - {n2.name}, FAILOVER_SECONDS)
    n1.cli("network", "configure", "--metered=false")
    for _ in range(8):
        assert states(n1)[n3.name] == states(n3)[n1.name] == "ready"
        time.sleep(1)
