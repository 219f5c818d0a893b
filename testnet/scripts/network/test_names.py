"""Service names: an application of three tiers, DNS, and tasks in the host's network."""

import json
import os
from pathlib import Path

import pytest

from ..cluster import Cluster
from ..common import Agent, expect, image_archive, image_name, run, wait_until
from ..common.hosts import GATEWAY
from ..volumes.steps import RUN, TIMEOUT
from .lab import OUTSIDE_ADDRESS, OUTSIDE_NAME, background
from .steps import (
    CHECKED,
    CURL,
    IDLE,
    RECORDS,
    WEB_HOST,
    WEB_PORT,
    client_on,
    on,
    only_task,
    port_forward,
    ready_tasks,
    service_view,
    start_service,
    tasks_of,
)
from .toolbox import TOOLBOX, UDP_PORT

pytestmark = pytest.mark.breadth

DOMAIN = "svc.cluster.local"
FRONT = "events {} http { server { listen 80; location / { proxy_pass http://app:8000; } } }"


def test_three_tiers(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    n3.cli("image", "load", "-i", image_archive("postgres"), timeout=600)
    database = ["-e", "POSTGRES_PASSWORD=example", "--ready-tcp", "5432", image_name("postgres")]
    n3.cli(*RUN, "-d", "--name", "db", *on(n3), "--ready-interval", "200ms", *database)
    httpd = ["busybox", "httpd", "-f", "-p", "8000", "-h", "/srv"]
    settings = ["--init", "-e", "PGPASSWORD=example", "--ready-tcp", "8000"]
    start_service(cluster, "app", *on(n2), *settings, command=httpd)
    ready_tasks(cluster, "app")
    nginx = f"echo '{FRONT}' >/tmp/conf; exec nginx -c /tmp/conf -g 'daemon off;'"
    start_service(
        cluster, "front", *on(n1), "-p", "8000:80", "--ready-tcp", "80", command=["sh", "-c", nginx]
    )
    ready_tasks(cluster, "front")
    ready_tasks(cluster, "db")

    def add(note: str) -> list[str]:
        return run(*CURL, f"http://{n1.address}:8000/cgi-bin/notes?{note}").stdout.split()

    expect("rows", add("first"), ["first"])
    expect("rows", add("second"), ["first", "second"])
    other = run(*CURL, f"http://{n2.address}:8000/", check=False)
    expect("exit code of curl for a plain -p on another node", other.returncode, 7)


def test_name_forms(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    client, web = client_on(cluster, n3), tasks_of(cluster, "web")
    address = service_view(cluster, "web")["address"]
    for host in (n2, n3):
        expect(
            f"address of web on {host.name}", service_view(cluster, "web", host)["address"], address
        )
    for name in ("web", "WEB", "www", "web.default", "web.default.svc", f"web.default.{DOMAIN}"):
        expect(name, client.dig(name), [address])
    expect("over TCP", client.dig("+tcp", "web"), [address])
    expect("status of AAAA", client.dns_status("web", "AAAA"), "NOERROR")
    expect("tasks.web", client.dig("tasks.web"), sorted(it.address for it in web.values()))

    full = {node: f"{it.name.replace('.', '-')}.default.{DOMAIN}." for node, it in web.items()}
    replica = web[n1.name]
    for name in (replica.name, replica.name.replace(".", "-"), full[n1.name]):
        expect(name, client.dig(name), [replica.address])
    expect("reverse name", client.dig("-x", replica.address), [full[n1.name]])
    for name, port in (("_80._tcp.web", 80), ("_echo._udp.web", UDP_PORT)):
        expect(name, client.dig(name, "SRV"), sorted(f"0 1 {port} {it}" for it in full.values()))
    reply = client.get(replica.name)
    expect("node and source", (reply["node"], reply["from"]), (n1.name, client.address))

    for transport in ("+notcp", "+tcp"):
        expect(
            f"{OUTSIDE_NAME} {transport}", client.dig(transport, OUTSIDE_NAME), [OUTSIDE_ADDRESS]
        )
    for name in ("missing", f"missing.default.{DOMAIN}"):
        expect(f"status of {name}", client.dns_status(name), "NXDOMAIN")


def test_forwarding(cluster: Cluster) -> None:
    """The first server refuses, and the second is silent."""
    host, refusing, silent = cluster.first, "192.0.2.252", "192.0.2.251"
    run("ip", "address", "replace", f"{refusing}/32", "dev", "lan")
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--bind-interfaces"]
    host.cli("network", "create", "forwarding")
    servers = [word for server in (refusing, silent, GATEWAY) for word in ("--dns", server)]
    flags = ["--network", "forwarding", *servers, "--dns-search", "test", "--hostname", "own"]
    start_service(cluster, "outside", *on(host), *flags, command=IDLE)
    client = only_task(cluster, "outside")
    with background("dnsmasq", *options, f"--listen-address={refusing}"):
        wait_until("dnsmasq", lambda: "REFUSED" in run("dig", f"@{refusing}", "x.test").stdout)
        expect("the first query", client.dig(OUTSIDE_NAME), [OUTSIDE_ADDRESS])
        expect("a later query", client.dig("+time=1", OUTSIDE_NAME), [OUTSIDE_ADDRESS])
        # musl ignores the search list with ndots:0. The service's name must still come first.
        expect("ndots", "ndots" in client.sh("cat /etc/resolv.conf"), False)
        expect("the service", client.dig("+search", "outside"), [client.address])
        expect("a short name of the LAN", client.dig("+search", "web"), [RECORDS[WEB_HOST]])


def test_namespaces(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    start_service(cluster, "web", "--namespace", "shop", *on(n2), *CHECKED)
    start_service(cluster, "buyer", "--namespace", "shop", *on(n1), command=IDLE)
    own, buyer = only_task(cluster, "shop/web"), only_task(cluster, "shop/buyer")
    expect("nodes that serve shop", buyer.served_by("web"), {n2.name})
    expect("web.shop", buyer.dig("web.shop"), [service_view(cluster, "shop/web")["address"]])
    expect("web.default from shop", buyer.dig("web.default"), [])
    expect("web.shop from default", client_on(cluster, n1).dig("web.shop"), [])
    client_on(cluster, n1).expect_blocked(f"{own.address}:80")
    buyer.expect_blocked(f"{service_view(cluster, 'web')['address']}:80")


def test_host_tasks(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    there = tasks_of(cluster, "web")[n1.name]
    script = f"curl -fsS http://web/ >/dev/null; getent hosts {OUTSIDE_NAME} >/dev/null; "
    script += f"curl -fsS http://{there.name}/"
    for host, kind in ((n2, ["--exec", "--"]), (n3, ["--network", "host", TOOLBOX])):
        place = ["--constraint", f"node.hostname=={host.name}"]
        output = host.cli("run", "--rm", *place, *kind, "sh", "-ec", script).stdout
        expect(f"node that serves `run {kind[0]}`", json.loads(output)["node"], n1.name)


def test_rootless_agent(cluster: Cluster) -> None:
    home = cluster.scratch / "rootless"
    user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    agent = Agent(cluster.first.binary, home, "rootless", ["--listen", "127.0.0.1:7927"], user)
    os.chown(home, 65534, 65534)
    with agent:
        status = agent.json("network", "status")
        expect("tunnel", status["tunnel"], None)
        expect("the status gives a reason", bool(status["unavailable"]), True)
        text = agent.cli("network", "status").stdout
        expect("the reason is printed", status["unavailable"] in text, True)
        server = ["busybox", "httpd", "-f", "-p", f"127.0.0.1:{WEB_PORT}", "-h", "/etc"]
        agent.cli("run", "-d", "--name", "files", "--replicas", "1", "--exec", "--", *server)
        with port_forward(agent, "files", WEB_PORT) as local:
            page = wait_until("the page", lambda: run(*CURL, f"{local}/passwd").stdout, TIMEOUT)
        expect("the forwarded page", page, Path("/etc/passwd").read_text())
