"""Docker Compose runs the example project."""

from collections import Counter

import pytest

from ..cluster import Cluster
from ..common import Failure, expect
from ..compose.shop import REPLICAS, copy_shop, list_orders, shop_images, use_shop
from ..volumes.steps import eventually
from .client import Client
from .steps import clients

pytestmark = pytest.mark.breadth

SLOW = 300


def test_shop(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    address = cluster.hosts[0].address
    project = ["compose", "--project-directory", str(copy_shop(cluster.scratch))]
    first.cli("load", "-i", shop_images(), timeout=SLOW)

    def running(client: Client) -> Counter[str]:
        return Counter(client.column("Service", *project, "ps", "--status", "running"))

    try:
        first.cli(*project, "up", "-d", "--wait", timeout=SLOW)
    except Failure as failure:
        logs = first.cli(*project, "logs", "--tail", "10", check=False).stdout
        raise Failure(f"{failure}\n{logs}") from failure
    orders = use_shop(address, "tea")
    eventually("the services on another peer", lambda: running(second), REPLICAS)
    query = ["psql", "-U", "postgres", "-Atc", "select item from orders"]
    expect("the stored order", third.output(*project, "exec", "-T", "db", *query), "tea")
    proxy_log = [*project, "logs", "proxy"]
    eventually("the proxy's log", lambda: "POST /orders" in second.output(*proxy_log), True)

    containers = first.column("ID", "ps")
    first.cli(*project, "up", "-d")
    expect("containers after a second `up`", first.column("ID", "ps"), containers)
    expect("orders", list_orders(address), orders)
    second.cli(*project, "down", "--timeout", "1")
    label = ["--filter", "label=com.docker.compose.project=shop"]
    for listing in (["ps", "-a"], ["network", "ls"]):
        expect(f"`{' '.join(listing)}` after `down`", second.rows(*listing, *label), [])
    eventually("containers on the home node", lambda: first.rows("ps", "-a", *label), [])
    first.cli(*project, "down", "--volumes")
    expect("volumes after `down --volumes`", first.rows("volume", "ls", *label), [])
