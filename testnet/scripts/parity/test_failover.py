"""A project keeps its addresses and what it uses of its host through faults and drains."""

import time
from functools import partial

import pytest

from ..backups.machines import destroy
from ..common import Failure, wait_until
from ..common.hosts import GATEWAY, partitioned
from ..compose.steps import new_project, service
from ..docker.steps import fetch, traefik_image
from ..network.floating import ADDRESS as FLOATING
from ..network.floating import holders
from ..network.lab import OUTSIDE_ADDRESS, OUTSIDE_NAME, resolver
from ..projects.steps import (
    append,
    contents,
    project_volume,
    wait_for_services,
    wait_for_verdict,
    without_checkout,
)
from .hosts import MODULES, MODULES_OWNER, TUN, unplugged
from .lan import ArpWatch, cached_mac, dig
from .steps import (
    MACVLAN,
    TIMEOUT,
    answering_node,
    eventually,
    load_everywhere,
    name_server,
    source_address,
)

pytestmark = pytest.mark.breadth

LAN_ADDRESS = "192.0.2.53"
STORED = ["/archive/rows", "/later/rows", "/data/rows"]
# Prints the container's role, and the client's address according to the proxy.
CLIENT_PAGE = r"""
mkdir -p /tmp/cgi-bin; cd /tmp
printf '#!/bin/sh\necho; echo $ROLE $HTTP_X_REAL_IP' >cgi-bin/index.cgi
chmod +x cgi-bin/index.cgi; httpd"""


def lan_name_server(address=LAN_ADDRESS):
    networks = {"lan": {"ipv4_address": address}}
    return name_server(restart="always", volumes=["./dns:/data"], networks=networks)


def wait_for_standby(cluster, project):
    roles = project_volume(cluster, project).wait_healthy()
    wait_for_verdict(roles.primary, project, survives=True)
    return roles


def test_lan_address_is_never_in_use_twice(cluster):
    project = new_project(cluster, "resolver")
    project.define({"dns": lan_name_server()}, networks={"lan": MACVLAN})
    project.up("--copies=2")
    watch = ArpWatch(LAN_ADDRESS, cluster.names)
    roles = wait_for_standby(cluster, project)
    expected = [roles.primary.name]
    eventually("the first answer", partial(answering_node, LAN_ADDRESS), roles.primary.name)
    mac = cached_mac(LAN_ADDRESS)

    with watch.running():
        eventually("the first holder", lambda: watch.holders, expected)
        for fault in (partitioned, unplugged):
            successor = roles.replica.name
            with fault(roles.primary):
                eventually("the new server", partial(answering_node, LAN_ADDRESS), successor)
            # The former holder has been back on the LAN for as long as its resync took.
            roles = wait_for_standby(cluster, project)
            expected.append(successor)
            assert watch.holders == expected, fault.__name__
            assert successor in watch.announcers
            assert (answering_node(LAN_ADDRESS), cached_mac(LAN_ADDRESS)) == (successor, mac)


def application(name):
    labels = {
        "traefik.enable": "true",
        f"traefik.http.routers.{name}.rule": f"Host(`{name}.test`)",
        f"traefik.http.services.{name}.loadbalancer.server.port": "80",
    }
    script = CLIENT_PAGE.strip()
    return service(script, restart="always", labels=labels, environment={"ROLE": name})


def test_application_behind_traefik_sees_its_client(cluster):
    load_everywhere(cluster, traefik_image())
    cluster.first.cli("network", "address", "add", FLOATING)
    options = ["--providers.docker", "--providers.providersThrottleDuration=100ms"]
    options += ["--entrypoints.web.address=:80", "--global.checkNewVersion=false"]
    # Without this, it waits 10 s for idle connections at each stop.
    options += ["--entrypoints.web.transport.lifeCycle.graceTimeOut=1s"]
    proxy = {
        "image": "traefik",
        "command": ["traefik", *options],
        "restart": "always",
        "ports": ["80:80"],
        "volumes": ["/var/run/docker.sock:/var/run/docker.sock:ro", "acme:/acme"],
    }
    project = new_project(cluster, "edge")
    services = {"proxy": proxy, "app": application("app")}
    project.define(services, volumes={"acme": None})
    project.up("--copies=2")

    def page(name="app"):
        return fetch(FLOATING, 80, f"{name}.test")

    eventually("the client's address", page, f"app {GATEWAY}")
    for drain in range(1, 4):
        drained = wait_for_standby(cluster, project).primary
        drained.cli("node", "drain", drained.name, "--wait")
        drained.cli("node", "uncordon", drained.name)
        primary = project_volume(cluster, project).wait_healthy().primary
        assert primary is not drained
        wait_for_services(primary, project, services)
        eventually("the holder", partial(holders, cluster.hosts), [primary])
        eventually(f"the client's address after drain {drain}", page, f"app {GATEWAY}")

    # It serves the same port, so it would answer.
    project.compose("run", "-d", "-e", "ROLE=one-off", "app")
    eventually("the one-off's server", lambda: server_count(cluster), 2)
    # Traefik lists all containers at each event, so it has seen the one-off once it routes to this.
    project.define({**services, "late": application("late")}, volumes={"acme": None})
    project.up()
    eventually("the later service", partial(page, "late"), f"late {GATEWAY}")
    assert {page() for _ in range(10)} == {f"app {GATEWAY}"}


def server_count(cluster):
    return sum(len(host.processes("httpd")) for host in cluster.hosts)


@pytest.mark.destroys_cluster
def test_project_outlives_its_host(cluster, record_property):
    home = cluster.first
    home.cli("network", "address", "add", FLOATING)
    home.cli("volume", "create", "archive", "--node", home.name)
    home.cli("volume", "create", "later", "--node", cluster.hosts[2].name)
    seed = "echo old >/archive/rows"
    home.cli("run", "--rm", "-v", "archive:/archive", "busybox", "sh", "-c", seed)
    project = new_project(cluster, "site")
    services = {
        "dns": lan_name_server(),
        "floating": name_server(restart="always", ports=[f"{FLOATING}:53:53/udp"]),
        "vpn": service(
            restart="always",
            volumes=[f"{MODULES}:{MODULES}", "./vpn:/data"],
            devices=[TUN],
            cap_add=["NET_ADMIN"],
        ),
        "store": service(restart="always", volumes=["archive:/archive", "./store:/data"]),
    }
    volumes = {"archive": {"external": True}}
    project.define(services, networks={"lan": MACVLAN}, volumes=volumes)
    project.up("--copies=2")
    # A volume of another node joins those of the project.
    services["store"]["volumes"].append("later:/later")
    volumes["later"] = {"external": True}
    project.define(services, networks={"lan": MACVLAN}, volumes=volumes)
    project.up()

    rival = new_project(cluster, "rival")
    rival.define({"web": service(ports=[f"{FLOATING}:8090:80"])})
    assert FLOATING in str(rival.error("compose", "up", "-d"))
    assert project.error("network", "address", "rm", FLOATING)["code"] == "in_use"

    roles = wait_for_standby(cluster, project)
    lost, successor = roles.primary, roles.replica
    for address in (LAN_ADDRESS, FLOATING):
        eventually(address, partial(answering_node, address), lost.name)
    mac = cached_mac(LAN_ADDRESS)
    assert project.sh("vpn", f"cat {MODULES_OWNER}") == lost.name
    append(project, "store", STORED, "new")
    moved = without_checkout(successor, project)

    lost_at = time.monotonic()
    destroy(lost)
    wait_until(
        "the name server",
        lambda: answering_node(LAN_ADDRESS) == successor.name,
        TIMEOUT,
        interval=0.1,
    )
    seconds = round(time.monotonic() - lost_at, 1)
    print(f"dnsmasq answered on its LAN address {seconds} s after the loss of its host")
    record_property("lan_failover_seconds", seconds)

    assert cached_mac(LAN_ADDRESS) == mac
    wait_for_services(successor, project, services)
    with resolver(cluster.scratch, {OUTSIDE_NAME: OUTSIDE_ADDRESS}):
        eventually("a forwarded query", partial(dig, LAN_ADDRESS, OUTSIDE_NAME), OUTSIDE_ADDRESS)
    assert source_address(moved.argv("compose", "exec", "-T", "dns")) == LAN_ADDRESS

    eventually("the floating address", partial(answering_node, FLOATING), successor.name)
    with pytest.raises(Failure):
        answering_node(successor.address)

    assert moved.sh("vpn", f"cat {MODULES_OWNER}") == successor.name
    moved.sh("vpn", f"exec 3<>{TUN}; if touch {MODULES}/new; then exit 1; fi")
    assert list(contents(moved, "store", STORED).values()) == ["old new", "new", "new"]
