"""Published ports, names and addresses of a project's services."""

import pytest

from ..cluster import Cluster
from ..common import expect, run
from ..common.hosts import GATEWAY
from .steps import CLIENTS, eventually, http_get, new_project, server, service

pytestmark = pytest.mark.breadth


@pytest.mark.parametrize("restart", ["no", "always"])
def test_port_keeps_the_client_address(cluster: Cluster, restart: str) -> None:
    n1 = cluster.first
    run("ip", "address", "replace", "2001:db8::fe/64", "dev", "lan", "nodad")
    run(*n1.prefix, "ip", "address", "replace", "2001:db8::1/64", "dev", "eth0", "nodad")
    project = new_project(cluster, "peer")

    def peer(address: str) -> str:
        page = run("curl", "-fsSm3", f"http://{address}:8020/cgi-bin/peer").stdout
        return page.strip("[]\r\n").removeprefix("::ffff:")

    for page in ("old", "new"):
        project.define({"web": server(page, ports=["8020:80"], restart=restart)})
        project.up()
        for host in cluster.hosts:
            eventually(host.name, lambda host=host: http_get(host.address, 8020), page)
        expect("an IPv4 client", peer(n1.address), GATEWAY)
        expect("an IPv6 client", peer("[2001:db8::1]"), "2001:db8::fe")


def test_taken_port(cluster: Cluster) -> None:
    n1 = cluster.first
    project, second = new_project(cluster, "taken"), new_project(cluster, "second")
    for each in (project, second):
        each.define({"web": server(each.name, ports=["8021:80"], restart="always")})
    project.write({"index.html": "host"})
    httpd = ["busybox", "httpd", "-p", "8021", "-h", str(project.directory)]
    run(*n1.prefix, *httpd)
    expect("a port of the host", project.error("compose", "up", "-d")["code"], "port_taken")
    expect("the host's page", http_get(n1.address, 8021), "host")
    run(*n1.prefix, "kill", *n1.processes(*httpd))
    eventually("the host's server", lambda: n1.processes(*httpd), [])
    project.up()
    expect("a port of a project", second.error("compose", "up", "-d")["code"], "port_taken")
    eventually("the project's page", lambda: http_get(n1.address, 8021), "taken")


@pytest.mark.parametrize("client", CLIENTS)
def test_names(cluster: Cluster, client: str) -> None:
    project = new_project(cluster, f"names-{client}")
    services = {
        "api": server("api", networks={"back": {"aliases": ["backend"]}, "front": {}}),
        "inner": service(networks=["back"]),
        "outer": service(networks=["front"]),
    }
    project.define(services, networks={"back": None, "front": None})
    project.through(client, "up", "-d")
    back, front = (f"api.{project.name}_{network}" for network in ("back", "front"))
    reach = f"for it in api backend {back} {front}; do ! wget -qO/dev/null $it || echo $it; done"
    eventually("from back", lambda: project.sh("inner", reach).split(), ["api", "backend", back])
    eventually("from front", lambda: project.sh("outer", reach).split(), ["api", front])
    resolver = "nslookup -type=a backend. 127.0.0.11 | awk '/^Address/ {it = $2} END {print it}'"
    expect("the page by 127.0.0.11", project.sh("inner", f"wget -qO- $({resolver})"), "api")


@pytest.mark.parametrize("client", CLIENTS)
def test_fixed_addresses(cluster: Cluster, client: str) -> None:
    project = new_project(cluster, f"fixed-{client}", cluster.hosts[1])
    networks = {"default": {"ipam": {"config": [{"subnet": "172.28.5.0/24"}]}}}

    def at(address: str) -> dict:
        return {"default": {"ipv4_address": address}}

    others = {"fixed": service(networks=at("172.28.5.11")), "dynamic": service()}
    fetch = "for it in 172.28.5.10 web; do timeout 2 wget -qO- $it; done"
    for page in ("old", "new"):
        web = server(page, networks=at("172.28.5.10"), restart="always")
        project.define({"web": web, **others}, networks=networks)
        project.through(client, "up", "-d")
        for name in others:
            eventually(name, lambda name=name: project.sh(name, fetch).split(), [page, page])
    assert "172.28.5.11" in project.sh("fixed", "wget -qO- 172.28.5.10/cgi-bin/peer")
    for address in ("172.28.5.10", "172.29.0.1"):
        project.define({"web": web, "bad": service(networks=at(address))}, networks=networks)
        assert project.through(client, "up", "-d", check=False).returncode, address
    project.through(client, "down", "--remove-orphans")
