"""Port ranges, and one port number on two addresses."""

from functools import partial

import pytest

from ..common import run
from ..compose.steps import http_get, new_project, server, service
from .lan import dig
from .steps import eventually, name_server

pytestmark = pytest.mark.breadth


def test_ranges(cluster):
    home, other, _ = cluster.hosts
    project = new_project(cluster, "calls")
    pages = "for port in 7000 7099; do mkdir /tmp/$port; cd /tmp/$port; echo $port >index.html"
    services = {
        "ingress": name_server(10000, 14321, 20000, ports=["10000-20000:10000-20000/udp"]),
        "plain": name_server(21000, 23000, ports=[f"{home.address}:21000-23000:21000-23000/udp"]),
        "shifted": service(f"{pages}; httpd -p $port; done", ports=["9000-9099:7000-7099"]),
    }
    project.define(services)
    project.up()

    def expect_udp(host, port):
        answer = partial(dig, host.address, "port.test", "TXT", port=port)
        eventually(f"UDP port {port} of {host.name}", answer, str(port))

    for host in (home, other):
        for port in (10000, 14321, 20000):
            expect_udp(host, port)
        for port, target in ((9000, "7000"), (9099, "7099")):
            eventually(f"port {port} of {host.name}", partial(http_get, host.address, port), target)
    for port in (21000, 23000):
        expect_udp(home, port)

    rival = new_project(cluster, "rival")
    rival.define({"app": service(ports=["19990-20010:19990-20010/udp"])})
    assert rival.error("compose", "up", "-d")["code"] == "port_taken"


def test_own_address_wins_over_an_ingress_port(cluster):
    home, branch_host, third = cluster.hosts
    main, branch = new_project(cluster, "main"), new_project(cluster, "branch", branch_host)
    main.define({"web": server("main", ports=["8080:80"])})
    main.up()
    branch.define({"web": server("branch", ports=[f"{branch_host.address}:8080:80"])})
    branch.up()

    def pages():
        return [http_get(host.address, 8080) for host in (home, branch_host, third)]

    eventually("the pages", pages, ["main", "branch", "main"])
    loopback = partial(run, *branch_host.prefix, "busybox", "wget", "-qO-", "127.0.0.1:8080")
    eventually("the node's other address", lambda: loopback().stdout.strip(), "main")
    for host in cluster.hosts:
        assert [item for item in host.listed("problems") if "8080" in str(item)] == []

    branch.compose("down")
    eventually("the pages without the branch", pages, ["main"] * 3)
