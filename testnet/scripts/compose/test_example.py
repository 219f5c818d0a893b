"""The example project with real nginx, Python, Redis and PostgreSQL."""

import json

import pytest

from ..cluster import Cluster
from ..common import expect
from .shop import REPLICAS, copy_shop, list_orders, shop_images, use_shop
from .steps import eventually, job_names, names_of, new_project

pytestmark = pytest.mark.breadth


def test_shop(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    # A debug binary sends 300 MB slowly, so only built layers and shipped files travel.
    for host in cluster.hosts:
        host.cli("image", "load", "-i", shop_images())
    project = new_project(cluster, "example/shop")
    project.files.rmdir()
    copy_shop(project.files.parent)

    config = json.loads(project.compose("config", "--format", "json").stdout)
    expect("services in the config", sorted(config["services"]), sorted(REPLICAS))
    expect("planned services", project.changes("plan", "compose.yaml"), sorted(REPLICAS))
    expect("jobs after a plan", job_names(cluster), [])

    expect("started services", project.up(), sorted(REPLICAS))
    nodes = project.nodes()
    expect("replicas", {name: len(it) for name, it in nodes.items()}, REPLICAS)
    expect("several nodes are used", len({node for it in nodes.values() for node in it}) > 1, True)
    (tea,) = use_shop(n1.address, "tea")
    expect("the default currency", tea["currency"], "EUR")
    eventually("orders through another node", lambda: list_orders(n3.address), [tea])
    eventually("the worker's log", lambda: tea["id"] in project.compose("logs", "worker").stdout, 1)
    psql = ["psql", "-tAc", "SELECT item FROM orders"]
    expect("rows", project.compose("exec", "-u", "postgres", "db", *psql).stdout, "tea\n")
    name = "$it.default.svc.cluster.local."
    resolves = f"for it in app db; do ! getent hosts {name} >/dev/null || echo $it; done"
    eventually("the services that the proxy resolves", lambda: project.sh("proxy", resolves), "app")

    others = project.start_times("db", "proxy", "redis")
    expect("changes of a second up", project.up(), [])
    project.write({".env": "CURRENCY=CHF\n"})
    expect("changes after setting a variable", project.up(), ["app", "worker"])
    orders = use_shop(n1.address, "cake")
    expect("currencies", [order["currency"] for order in orders], ["EUR", "CHF"])
    expect("start times of the others", project.start_times("db", "proxy", "redis"), others)

    project.compose("down")
    expect("tasks after down", project.tasks(), {})
    expect(
        "services started by deploy", project.changes("deploy", "compose.yaml"), sorted(REPLICAS)
    )
    expect("orders from before down", use_shop(n1.address, "jam")[:-1], orders)
    project.compose("down", "-v")
    expect("jobs after down -v", job_names(cluster), [])
    eventually("volumes after down -v", lambda: names_of(cluster, "volume"), [])
