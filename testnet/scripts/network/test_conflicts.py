"""Ports and addresses that somebody else has."""

from ipaddress import ip_address, ip_network

import pytest

from ..common import run, wait_until
from ..volumes.steps import RUN, TIMEOUT, eventually, expect_error
from .lab import background, dropping
from .steps import (
    CHECKED,
    CURL,
    WEB_PORT,
    client_on,
    on,
    only_task,
    ready_tasks,
    service_view,
    start_service,
    wait_until_connected,
)
from .toolbox import TOOLBOX

pytestmark = pytest.mark.breadth

SUBMIT = [*RUN, "--json", "-d", "--replicas", "1"]
MEMBER_PORT = 7827


def ingress(port):
    return ["-p", f"published={port},target=80,mode=ingress"]


def test_one_table_of_ports(cluster):
    n1, n2, _ = cluster.hosts
    start_service(cluster, "proxy", *on(n2), "-p", "443:80", "-p", "8443:80")
    for flags in (
        ["-p", "80:80"],
        ["-p", f"127.0.0.1:{WEB_PORT}:80"],
        ["--route", "new.test:80,tls=acme"],
        ingress(80),
        ingress(8443),
        ingress(MEMBER_PORT),
    ):
        expect_error(n1, "port_taken", *SUBMIT, *flags, TOOLBOX)
    expect_error(n1, "port_taken", "network", "configure", "--http-port", "8443")
    start_service(cluster, "second", *on(n1), "-p", "8443:80")
    only_task(cluster, "second")
    n1.cli("stop", "proxy", "second")
    start_service(cluster, "third", *on(n1), *ingress(8443))
    expect_error(n1, "port_taken", "start", "second")


def test_plain_port_outlasts_a_conflict(cluster):
    """Each side of a partition gives the port to another job."""
    n1, n2, _ = cluster.hosts
    with dropping("iifname n2", "oifname n2"):
        plain = ["-d", "--ack", "local", "--name", "plain", "-e", "JOB=plain", "-p", "8085:80"]
        n2.cli(*RUN, *plain, *on(n2), TOOLBOX)
        start_service(cluster, "everywhere", *on(n1), *ingress(8085))
    ready_tasks(cluster, "everywhere")
    n2.power_off()
    n2.boot()
    for host, job in ((n1, "everywhere"), (n2, "plain")):
        url = f"{host.address}:8085"
        wait_until(job, lambda url=url, job=job: job in run(*CURL, url).stdout, TIMEOUT)
    wait_until("a warning", lambda: "8085" in str(n2.json("network", "status")["warnings"]))


@pytest.mark.destroys_cluster
def test_networks_inside_the_range(cluster):
    """The site gets two subnets: one covers a node's block, and one a service's address."""
    n1, n2, _ = cluster.hosts
    block = ip_network(n1.json("network", "status")["block"])
    service = ip_address(service_view(cluster, "web")["address"])
    servers = [block[200], service]
    with background("busybox", "httpd", "-f", "-p", "8000", "-h", "/etc"):
        for server in servers:
            run("ip", "address", "add", f"{server}/32", "dev", "lan")
            subnet = ip_network(f"{server}/24", strict=False)
            route = ["route", "add", str(subnet), "via", "192.0.2.254", "metric", "9"]
            run(*n2.prefix, "ip", *route)
        eventually("the block", lambda: n1.read("overlay")["block"] == str(block), False)
        eventually("web", lambda: service_view(cluster, "web")["address"] == str(service), False)
        wait_until_connected(cluster)
        for host in (n1, n2):
            for server in servers:
                get = ["curl", "-fsSm2", f"{server}:8000/passwd"]
                wait_until("the host", lambda host=host, get=get: run(*host.prefix, *get).stdout)
                client = client_on(cluster, host)
                wait_until("a container", lambda client=client, get=get: client.run(*get).stdout)


@pytest.mark.destroys_cluster
def test_new_cluster_avoids_a_site_that_covers_the_range(cluster):
    host = cluster.hosts[1]
    host.power_off()
    host.power_on()
    run(*host.prefix, "ip", "route", "add", "10.0.0.0/8", "via", "192.0.2.254")
    fresh = ["--data", host.disk / "fresh"]
    host.cli(*fresh, "up", "--mdns=false")
    subnet = ip_network(host.json(*fresh, "network", "status")["subnet"])
    assert not subnet.overlaps(ip_network("10.0.0.0/8"))


def test_network_inside_the_bridge(cluster):
    """A VPN adds a route to a subnet that the bridge has."""
    host = cluster.first
    start_service(cluster, "plain", *on(host), *CHECKED, "-p", "8086:80")
    task = only_task(cluster, "plain")
    subnet = ip_network(f"{task.bridge_address()}/16", strict=False)
    server = subnet[777]
    run("ip", "address", "add", f"{server}/32", "dev", "lan")
    run(*host.prefix, "ip", "route", "add", str(subnet), "via", "192.0.2.254", "metric", "100")
    with background("busybox", "httpd", "-f", "-p", "8000", "-h", "/etc"):
        get = ["curl", "-fsSm2", f"{server}:8000/passwd"]
        wait_until("the site", lambda: task.run(*get).stdout, TIMEOUT)
    for port in (8086, WEB_PORT):
        wait_until("a port", lambda port=port: run(*CURL, f"{host.address}:{port}").stdout, TIMEOUT)
    run(*host.prefix, *CURL, service_view(cluster, "web")["address"])
    assert only_task(cluster, "plain").address == task.address
    run("ip", "address", "delete", f"{server}/32", "dev", "lan")


def test_unused_addresses_stay_with_the_site(cluster):
    """Only the default route leads to this machine, so no member knows of it."""
    host = cluster.first
    used = {host.json("network", "status")["block"] for host in cluster.hosts}
    blocks = ip_network("10.70.0.0/20").subnets(new_prefix=22)
    server = next(block for block in blocks if str(block) not in used)[9]
    run("ip", "address", "add", f"{server}/32", "dev", "lan")
    try:
        run(*host.prefix, "busybox", "ping", "-c1", "-W5", str(server))
        run(*CURL, "--interface", str(server), f"{host.address}:{WEB_PORT}")
    finally:
        run("ip", "address", "delete", f"{server}/32", "dev", "lan")


def test_address_is_stable(cluster):
    start_service(cluster, "stable", *on(cluster.first), *CHECKED)
    address = only_task(cluster, "stable").address
    cluster.first.cli("stop", "stable")
    cluster.first.cli("start", "stable")
    assert only_task(cluster, "stable").address == address
