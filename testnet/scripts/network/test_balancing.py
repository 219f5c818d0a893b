"""Virtual addresses: who gets connections, also during updates, drains and failures."""

import json
import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect, run, wait_until
from ..common.hosts import partitioned
from ..volumes.steps import TIMEOUT, eventually
from .lab import background
from .steps import (
    CHECKED,
    CURL,
    SAMPLES,
    WEB_HOST,
    WEB_PORT,
    client_on,
    entry_node,
    exchange,
    expect_connected,
    expect_no_failure,
    hey,
    nodes,
    on,
    pool_of,
    ready_tasks,
    reset,
    sampling,
    service_view,
    start_service,
    tasks_of,
    under_load,
)
from .toolbox import UDP_PORT

pytestmark = pytest.mark.breadth

FAILOVER_SECONDS = 3
# A replica without checks is preferred to a newer one once it has run for this long.
WARM_UP_SECONDS = 2
UNLESS_BUSY = [
    "--ready-cmd",
    "curl -fs localhost && [ ! -e /tmp/busy ]",
    "--ready-interval",
    "200ms",
]


def test_tcp_and_udp(cluster: Cluster) -> None:
    expect_connected(cluster)
    own = tasks_of(cluster, "web")[cluster.first.name]
    expect("nodes that serve a replica of the service", own.served_by("web"), cluster.names)
    # Each run of socat is a new flow, and ends after the first reply.
    ask = f"echo | socat -t 20 - UDP4:web:{UDP_PORT},readbytes=3"
    output = (
        client_on(cluster, cluster.first).sh(f"for _ in $(seq {SAMPLES}); do {ask}; done").split()
    )
    expect("replies and nodes over UDP", (len(output), set(output)), (SAMPLES, cluster.names))


def test_readiness(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    start_service(cluster, "picky", "--global", *UNLESS_BUSY)
    tasks, client = ready_tasks(cluster, "picky", 3), client_on(cluster, n1)
    address = service_view(cluster, "picky")["address"]
    tasks[n2.name].sh("touch /tmp/busy")
    rest = cluster.names - {n2.name}
    eventually("the pool", lambda: pool_of(cluster, "picky"), sorted(rest))
    expect("nodes that serve", client.served_by("picky"), rest)
    expect("tasks.picky", client.dig("tasks.picky"), sorted(tasks[it].address for it in rest))
    for node in rest:
        tasks[node].sh("touch /tmp/busy")
    eventually("the pool", lambda: pool_of(cluster, "picky"), [])
    refused = client.run(*CURL, "http://picky", check=False)
    expect("exit code of curl without a ready replica", refused.returncode, 7)
    expect("address", client.dig("picky"), [address])


@contextmanager
def outside_load(url: str, *flags: str) -> Iterator[None]:
    with background(*hey(url, *flags)) as process:
        yield
        process.send_signal(signal.SIGINT)
        expect_no_failure(f"requests to {url}", process.communicate(timeout=TIMEOUT)[0])


def test_update_and_drain(cluster: Cluster) -> None:
    """nginx gets SIGTERM, on which it exits without finishing its requests."""
    n1, n2, _ = cluster.hosts
    entrances = ["--route", "shop.test:80", "-p", "published=8082,target=80,mode=ingress"]
    start_service(cluster, "shop", "--replicas", "3", "-e", "VERSION=1", *CHECKED, *entrances)
    expect("nodes with a replica", set(ready_tasks(cluster, "shop", 3)), cluster.names)
    address = service_view(cluster, "shop")["address"]
    wait_until("the port", lambda: run(*CURL, f"http://{n1.address}:8082/").stdout, TIMEOUT)
    with ExitStack() as loads:
        loads.enter_context(under_load(cluster, n1, "http://shop/"))
        loads.enter_context(outside_load(f"http://{n1.address}:8082/"))
        post = ["-m", "POST", "-d", "not repeatable", "-host", "shop.test"]
        loads.enter_context(outside_load(f"http://{n2.address}/", *post))
        n1.cli("update", "shop", "-e", "VERSION=2")
        expect("nodes with a replica", set(ready_tasks(cluster, "shop", 3)), cluster.names)
        n1.cli("node", "drain", n2.name)
        eventually("the drain", lambda: n2.name in tasks_of(cluster, "shop"), False)
        ready_tasks(cluster, "shop", 3)
    expect("version", client_on(cluster, n1).get("shop")["version"], "2")
    expect("address", service_view(cluster, "shop")["address"], address)


def test_drain_of_a_sole_replica(cluster: Cluster) -> None:
    """The replica has no check, and listens only after a second."""
    n1, n2, n3 = cluster.hosts
    entrances = ["--route", "sole.test:80", "-p", "published=8083,target=80,mode=ingress"]
    with cluster.cordoned(n1, n3):
        slow = ["sh", "-c", "sleep 1; exec serve"]
        start_service(cluster, "sole", "--replicas", "1", *entrances, command=slow)
        expect("node", set(ready_tasks(cluster, "sole")), {n2.name})
    wait_until("the replica", lambda: run(*CURL, f"http://{n1.address}:8083/").stdout, TIMEOUT)
    time.sleep(WARM_UP_SECONDS)
    post = ["-m", "POST", "-d", "not repeatable", "-host", "sole.test"]
    # The replacement may start on n3, which shares no subnet with n1.
    with (
        entry_node(n1),
        outside_load(f"http://{n1.address}:8083/"),
        outside_load(f"http://{n1.address}/", *post),
    ):
        n1.cli("node", "drain", n2.name)
        eventually("the drain", lambda: n2.name in tasks_of(cluster, "sole"), False)
        ready_tasks(cluster, "sole")


def test_update_on_one_node(cluster: Cluster) -> None:
    host, url = cluster.first, f"http://{cluster.first.address}:8084/"
    order = ["--update-order", "start-first", "--update-monitor", "2s"]
    port = ["-p", "published=8084,target=80,mode=ingress"]
    start_service(cluster, "pinned", *on(host), *order, *CHECKED, *port)
    ready_tasks(cluster, "pinned")
    with outside_load(url):
        host.cli("update", "pinned", "-e", "VERSION=2")
    expect("tasks", [task.name for task in ready_tasks(cluster, "pinned").values()], ["pinned.1"])
    expect("version", json.loads(run(*CURL, url).stdout)["version"], "2")


def test_udp_flow_moves(cluster: Cluster) -> None:
    """A flow never closes, so it must be moved when its replica leaves the pool."""
    port = f"published=5001,target={UDP_PORT},protocol=udp,mode=ingress"
    start_service(cluster, "flows", "--global", *UNLESS_BUSY, "-p", port)
    tasks = ready_tasks(cluster, "flows", 3)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect((cluster.first.address, 5001))
        first = exchange(client)
        expect("nodes that serve one flow", {exchange(client) for _ in range(10)}, {first})
        tasks[first].sh("touch /tmp/busy")
        eventually("the pool", lambda: pool_of(cluster, "flows"), sorted(cluster.names - {first}))
        expect("the flow stays with the replica that left", exchange(client) == first, False)


def test_partition(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    clients = tasks_of(cluster, "client")
    with partitioned(n2):
        for host, side in ((n1, {n1.name, n3.name}), (n2, {n2.name}), (n3, {n1.name, n3.name})):
            eventually(
                f"the pool of {host.name}", partial(pool_of, cluster, "web", host), sorted(side)
            )
            expect(f"nodes that serve {host.name}", clients[host.name].served_by("web"), side)
    reset(cluster)
    expect_connected(cluster)


def test_connections_requests_and_names_after_a_death(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    with cluster.cordoned(n1, n3):
        start_service(cluster, "mq", "--replicas", "1", "--hostname", "broker", *CHECKED)
        ready_tasks(cluster, "mq")
    address = service_view(cluster, "web")["address"]
    pinned = tasks_of(cluster, "web")[n2.name].name
    ask = ["curl", "-sm", "15", "-H", f"Host: {WEB_HOST}", "-o", "/dev/null", "-w", "%{http_code} "]
    url = f"http://{n1.address}/[1-6]"
    # The proxy then has idle connections to the replica that dies.
    run(*ask, url)
    with ThreadPoolExecutor() as pool:
        run("ip", "link", "set", n2.name, "down")
        died = time.monotonic()
        requests = pool.submit(run, *ask, "--parallel", url)
        off = pool.submit(n2.power_off)
        # The deadline is what is tested. A connection to the dead replica would time out.
        time.sleep(died + FAILOVER_SECONDS - time.monotonic())
        commands = [
            [*n3.prefix, *sampling(f"http://{address}")],
            sampling(f"http://{n1.address}:{WEB_PORT}"),
        ]
        for result in pool.map(lambda command: run(*command), commands):
            expect("nodes that serve", nodes(result.stdout), {n1.name, n3.name})
        expect("status codes", requests.result().stdout.split(), ["200"] * 6)
        off.result()
    client = client_on(cluster, n1)
    eventually("a replacement", lambda: pool_of(cluster, "mq") in ([n1.name], [n3.name]), True)
    expect("a replica that cannot move", client.dig(pinned), [])
    for name in ("broker", "mq-1", "mq.1"):
        expect(name, client.dig(name), client.dig("tasks.mq"))
    reset(cluster)
    expect_connected(cluster)
