"""Virtual addresses: who gets connections, also during updates, drains and failures."""

import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

from ..common import expect, run
from ..common.hosts import partitioned
from ..volumes.steps import TIMEOUT, eventually
from .cluster import (
    CHECKED,
    CURL,
    SAMPLES,
    WEB_PORT,
    Cluster,
    exchange,
    expect_no_failure,
    hey,
    nodes,
    sampling,
)
from .lab import background
from .toolbox import UDP_PORT

FAILOVER_SECONDS = 3
UNLESS_BUSY = [
    "--ready-cmd",
    "curl -fs localhost && [ ! -e /tmp/busy ]",
    "--ready-interval",
    "200ms",
]


def tcp_and_udp(cluster: Cluster) -> None:
    cluster.expect_connected()
    own = cluster.tasks("web")[cluster.first.name]
    expect("nodes that serve a replica of the service", own.served_by("web"), cluster.names)
    # Each run of socat is a new flow, and ends after the first reply.
    ask = f"echo | socat -t 20 - UDP4:web:{UDP_PORT},readbytes=3"
    output = cluster.client(cluster.first).sh(f"for _ in $(seq {SAMPLES}); do {ask}; done").split()
    expect("replies and nodes over UDP", (len(output), set(output)), (SAMPLES, cluster.names))


def readiness(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    cluster.start("picky", "--global", *UNLESS_BUSY)
    tasks, client = cluster.ready("picky", 3), cluster.client(n1)
    address = cluster.service("picky")["address"]
    tasks[n2.name].sh("touch /tmp/busy")
    rest = cluster.names - {n2.name}
    eventually("the pool", lambda: cluster.pool("picky"), sorted(rest))
    expect("nodes that serve", client.served_by("picky"), rest)
    expect("tasks.picky", client.dig("tasks.picky"), sorted(tasks[it].address for it in rest))
    for node in rest:
        tasks[node].sh("touch /tmp/busy")
    eventually("the pool", lambda: cluster.pool("picky"), [])
    refused = client.run(*CURL, "http://picky", check=False)
    expect("exit code of curl without a ready replica", refused.returncode, 7)
    expect("address", client.dig("picky"), [address])


@contextmanager
def outside_load(url: str, *flags: str) -> Iterator[None]:
    with background(*hey(url, *flags)) as process:
        yield
        process.send_signal(signal.SIGINT)
        expect_no_failure(f"requests to {url}", process.communicate(timeout=TIMEOUT)[0])


def update_and_drain(cluster: Cluster) -> None:
    """nginx gets SIGTERM, on which it exits without finishing its requests."""
    n1, n2, _ = cluster.hosts
    entrances = ["--route", "shop.test:80", "-p", "published=8082,target=80,mode=ingress"]
    cluster.start("shop", "--replicas", "3", "-e", "VERSION=1", *CHECKED, *entrances)
    expect("nodes with a replica", set(cluster.ready("shop", 3)), cluster.names)
    address = cluster.service("shop")["address"]
    with ExitStack() as loads:
        loads.enter_context(cluster.load(n1, "http://shop/"))
        loads.enter_context(outside_load(f"http://{n1.address}:8082/"))
        post = ["-m", "POST", "-d", "not repeatable", "-host", "shop.test"]
        loads.enter_context(outside_load(f"http://{n2.address}/", *post))
        n1.cli("update", "shop", "-e", "VERSION=2")
        expect("nodes with a replica", set(cluster.ready("shop", 3)), cluster.names)
        n1.cli("node", "drain", n2.name)
        eventually("the drain", lambda: n2.name in cluster.tasks("shop"), False)
        cluster.ready("shop", 3)
    expect("version", cluster.client(n1).get("shop")["version"], "2")
    expect("address", cluster.service("shop")["address"], address)


def udp_flow_moves(cluster: Cluster) -> None:
    """A flow never closes, so it must be moved when its replica leaves the pool."""
    port = f"published=5001,target={UDP_PORT},protocol=udp,mode=ingress"
    cluster.start("flows", "--global", *UNLESS_BUSY, "-p", port)
    tasks = cluster.ready("flows", 3)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect((cluster.first.address, 5001))
        first = exchange(client)
        expect("nodes that serve one flow", {exchange(client) for _ in range(10)}, {first})
        tasks[first].sh("touch /tmp/busy")
        eventually("the pool", lambda: cluster.pool("flows"), sorted(cluster.names - {first}))
        expect("the flow stays with the replica that left", exchange(client) == first, False)


def partition(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    clients = cluster.tasks("client")
    with partitioned(n2):
        for host, side in ((n1, {n1.name, n3.name}), (n2, {n2.name}), (n3, {n1.name, n3.name})):
            eventually(f"the pool of {host.name}", partial(cluster.pool, "web", host), sorted(side))
            expect(f"nodes that serve {host.name}", clients[host.name].served_by("web"), side)
    cluster.reset()
    cluster.expect_connected()


def node_death(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    address = cluster.service("web")["address"]
    with ThreadPoolExecutor() as pool:
        run("ip", "link", "set", n2.name, "down")
        died = time.monotonic()
        off = pool.submit(n2.power_off)
        # The deadline is what is tested. A connection to the dead replica would time out.
        time.sleep(died + FAILOVER_SECONDS - time.monotonic())
        commands = [
            [*n3.prefix, *sampling(f"http://{address}")],
            sampling(f"http://{n1.address}:{WEB_PORT}"),
        ]
        for result in pool.map(lambda command: run(*command), commands):
            expect("nodes that serve", nodes(result.stdout), {n1.name, n3.name})
        off.result()
    n2.boot()
    cluster.reset()
    cluster.expect_connected()


SCENARIOS = [tcp_and_udp, readiness, udp_flow_moves, update_and_drain, partition, node_death]
