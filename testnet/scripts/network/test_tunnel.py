"""The tunnel: encryption, relays, firewalls, path MTU, restarts, addresses and membership."""

import json
import signal
from contextlib import ExitStack
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from ..cluster import Cluster
from ..common import Failure, expect, run, succeeds, wait_until
from ..common.hosts import Host
from ..volumes.steps import TIMEOUT, eventually
from .lab import background, dropping
from .steps import (
    CURL,
    TUNNEL_PORT,
    WEB_PORT,
    Task,
    client_on,
    daemon_pid,
    expect_connected,
    expect_direct,
    nodes,
    paths_of,
    ready_tasks,
    reset,
    sampling,
    tasks_of,
    under_load,
    wait_until_connected,
)

pytestmark = pytest.mark.breadth

FIREWALL = """table inet firewall {
    chain input {
        type filter hook input priority 0; policy drop
        ct state established,related accept
        iifname lo accept
        meta l4proto { tcp, udp } th dport 7827 accept
    }
    chain forward {
        type filter hook forward priority 0; policy drop
        ct state established,related accept
    }
}
"""


def expect_download(client: Task, server: Task) -> None:
    digest = client.sh(f"curl -fsS -m 30 http://{server.address}/large | sha256sum")
    expect(f"digest of the file of {server.name}", digest, server.sh("sha256sum </tmp/large"))


def replace_daemon(host: Host) -> None:
    pid = daemon_pid(host)
    run(*host.prefix, "kill", "-KILL", pid)
    wait_until("a new daemon", lambda: daemon_pid(host) != pid, TIMEOUT)


def test_encryption(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    client, server = client_on(cluster, n1), tasks_of(cluster, "web")[n2.name]
    capture = cluster.scratch / "capture"
    tcpdump = ["tcpdump", "-Z", "root", "-i", n1.name, "--immediate-mode", "-U", "-w", str(capture)]
    with background(*tcpdump) as process:
        assert process.stdout
        process.stdout.readline()
        expect("path", client.get(f"{server.address}/inside-marker")["path"], "/inside-marker")
        # The same request outside the tunnel shows that the capture works.
        run(*n1.prefix, *CURL, f"{n2.address}:{WEB_PORT}/outside-marker")
        wait_until("the plain request", lambda: b"outside-marker" in capture.read_bytes(), TIMEOUT)
        process.send_signal(signal.SIGINT)
        process.wait(TIMEOUT)
    expect("plaintext on the wire", b"inside-marker" in capture.read_bytes(), False)
    data = run("tcpdump", "-nr", capture, f"udp port {TUNNEL_PORT} and udp[8:4] = 0x04000000")
    expect("WireGuard data on the wire", bool(data.stdout), True)


def test_relay(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    clients, web = tasks_of(cluster, "client"), tasks_of(cluster, "web")
    with dropping("iifname n2 oifname n3", "iifname n3 oifname n2"):
        for near, far in ((n2, n3), (n3, n2)):
            expected = {n1.name: "direct", far.name: n1.name}
            eventually(f"the paths of {near.name}", partial(paths_of, cluster, near), expected)
        for near, far in ((n2, n3), (n3, n2)):
            expect_download(clients[near.name], web[far.name])
        expect_connected(cluster)
    expect_direct(cluster)
    expect_connected(cluster)


def test_blocked_tunnel(cluster: Cluster) -> None:
    host = cluster.hosts[0]

    def warnings() -> int:
        return len(host.read("overlay")["warnings"])

    before = warnings()
    with dropping(f"udp dport {TUNNEL_PORT}", f"udp sport {TUNNEL_PORT}"):
        eventually("a warning for each other node", warnings, before + 2)
    eventually("the warnings to end", warnings, before)
    expect_direct(cluster)


def test_agent_restart(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    client, web, daemon = client_on(cluster, n1), tasks_of(cluster, "web"), daemon_pid(n2)
    # The replica on n2 looks up a name and connects to n3.
    through = f"{web[n2.name].address}/via?to={web[n3.name].name}"
    with under_load(cluster, n2, "http://web/"):
        for way in ("down", "kill"):
            if way == "down":
                n2.cli("down")
            else:
                run(*n2.prefix, "kill", "-KILL", str(n2.read("status")["pid"]))
            expect("node", client.get(through)["node"], n3.name)
            served = nodes(run(*sampling(f"http://{n2.address}:{WEB_PORT}")).stdout)
            expect("the ingress port reaches other nodes", served >= {n1.name, n3.name}, True)
            n2.up()
            ready_tasks(cluster, "web", 3)
    expect("pid of the daemon", daemon_pid(n2), daemon)
    expect_connected(cluster)


def test_daemon_killed(cluster: Cluster) -> None:
    n2 = cluster.hosts[1]
    before = {node: it.address for node, it in tasks_of(cluster, "web").items()}
    started = tasks_of(cluster, "web")[n2.name].sh("sha256sum </tmp/large")
    replace_daemon(n2)
    reset(cluster)
    wait_until_connected(cluster)
    web = tasks_of(cluster, "web")
    expect("addresses", {node: it.address for node, it in web.items()}, before)
    expect("the replica kept running", web[n2.name].sh("sha256sum </tmp/large"), started)
    served = nodes(run(*sampling(f"http://{n2.address}:{WEB_PORT}")).stdout)
    expect("nodes that serve the ingress port", served, cluster.names)


def test_firewalls(cluster: Cluster) -> None:
    """Only the member port is open, and no earlier flow of the tunnel is remembered."""
    with ExitStack() as cleanup:
        with dropping(f"udp dport {TUNNEL_PORT}", f"udp sport {TUNNEL_PORT}"):
            for host in cluster.hosts:
                run(*host.prefix, "nft", "-f", "-", stdin=FIREWALL)
                cleanup.callback(run, *host.prefix, "nft", "delete table inet firewall")
            for host in cluster.hosts:
                down = dict.fromkeys(cluster.names - {host.name}, "down")
                eventually(f"the paths of {host.name}", partial(paths_of, cluster, host), down)
                run(*host.prefix, "conntrack", "--flush")
        reset(cluster)
        expect_connected(cluster)
        url = f"http://{cluster.first.address}:{WEB_PORT}"
        expect(
            "nodes that serve the ingress port", nodes(run(*sampling(url)).stdout), cluster.names
        )


def test_small_path_mtu(cluster: Cluster) -> None:
    """The path drops large datagrams and sends no ICMP error."""
    n1, n2, _ = cluster.hosts
    clients, web = tasks_of(cluster, "client"), tasks_of(cluster, "web")

    def mtu(near: Host, far: Host) -> int:
        # An idle tunnel is rarely measured.
        clients[near.name].run("ping", "-c3", "-i0.2", "-W1", "-s900", web[far.name].address)
        peers = near.read("overlay")["peers"]
        return next(int(it["mtu"] or 0) for it in peers if it["node"] == far.name)

    expect("MTU", mtu(n1, n2), 1420)
    # Without this, the bridge would see batches instead of datagrams.
    for host in (n1, n2):
        run(*host.prefix, "ip", "link", "set", "eth0", "gso_max_segs", "1")
    large = "meta l4proto udp meta length > 1300"
    with dropping(f"iifname n1 oifname n2 {large}", f"iifname n2 oifname n1 {large}"):
        for near, far in ((n1, n2), (n2, n1)):
            eventually(f"the MTU of {near.name}", partial(mtu, near, far), 1220)
        for near, far in ((n1, n2), (n2, n1)):
            expect_download(clients[near.name], web[far.name])
        clients[n1.name].run(
            "ping", "-c", "1", "-W", "20", "-M", "dont", "-s", "3000", web["n2"].address
        )


def test_subnet_change(cluster: Cluster) -> None:
    """The new range has three blocks, so the nodes usually collide as they choose theirs."""
    old, subnet = cluster.first.json("network", "status")["subnet"], "10.96.0.0/20"
    cluster.first.cli("network", "configure", "--subnet", subnet)

    def has_moved() -> bool:
        views = [host.read("overlay") for host in cluster.hosts]
        expect("subnets", {it["subnet"] for it in views}, {subnet})
        expect("number of blocks", len({it["block"] for it in views} - {None}), 3)
        expect_connected(cluster)
        return True

    wait_until("the new addresses", has_moved, TIMEOUT)
    reset(cluster)
    for task in tasks_of(cluster, "web").values():
        expect("in the new range", ip_address(task.address) in ip_network(subnet), True)
        expect("own address", task.sh("hostname -i"), task.address)
    for host in cluster.hosts:
        routes = json.loads(run(*host.prefix, "ip", "-json", "route").stdout)
        expect("route to the old range", old in [it["dst"] for it in routes], False)
    url = f"http://{cluster.first.address}:{WEB_PORT}"
    expect("nodes that serve the ingress port", nodes(run(*sampling(url)).stdout), cluster.names)


@pytest.mark.destroys_cluster
def test_removed_node(cluster: Cluster) -> None:
    """The node's agent is stopped first, so its daemon keeps its keys and keeps trying."""
    n1, n2, n3 = cluster.hosts
    web = tasks_of(cluster, "web")
    n3.cli("down")
    try:
        targets = [web[n1.name].address, web[n2.name].address]
        run(*n3.prefix, *CURL, *targets)
        n1.cli("node", "rm", "--force", n3.name)
        for near, far in ((n1, n2), (n2, n1)):
            eventually(
                f"paths of {near.name}", partial(paths_of, cluster, near), {far.name: "direct"}
            )
        daemon_pid(n3)
        for target in targets:
            if succeeds(*n3.prefix, "curl", "-s", "-m", "2", target):
                raise Failure(f"the removed node reaches {target}")
        client_on(cluster, n1).expect_blocked(f"{web[n3.name].address}:80")
        expect("nodes that serve", client_on(cluster, n1).served_by("web"), {n1.name, n2.name})
    finally:
        # Only an agent can stop the node's tasks and remove their cgroups.
        n3.cli("up", check=False)
