"""Options of containers, volumes and networks, checked by their effect."""

import json
import os
from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect, run
from ..volumes.steps import eventually
from .steps import BUSYBOX, cgroup_value, daemon, fetch, mounted, page, web_server

pytestmark = pytest.mark.breadth


def test_recreate_from_inspect(cluster: Cluster) -> None:
    """Watchtower and Portainer replace a container this way."""
    client = cluster.docker()
    client.cli("network", "create", "again")
    options = ["--network=again", "--network-alias=www", "-p8095:80", "-eWORD=same", "-m64m"]
    client.cli("run", "-d", "--name", "site", *options, BUSYBOX, *web_server("$WORD"))
    old = client.inspect("container", "site")
    client.cli("rm", "-f", "site")
    endpoints = {"EndpointsConfig": old["NetworkSettings"]["Networks"]}
    body = {**old["Config"], "HostConfig": old["HostConfig"], "NetworkingConfig": endpoints}
    status, reply = client.request("POST", "/containers/create?name=site", json.dumps(body))
    expect(f"status and warnings of {reply}", (status, reply.get("Warnings")), (201, []))
    client.cli("start", "site")
    eventually("the published port", partial(fetch, cluster.first.address, 8095), "same")
    eventually("the alias", partial(page, client, "site", "www"), "same")
    expect("the limit", cgroup_value(client, "site", "memory"), 64 << 20)


def test_ten_dynamic_ports(cluster: Cluster) -> None:
    client, ports = cluster.docker(), [str(port) for port in range(8000, 8010)]
    serve = "mkdir /$port; echo $port >/$port/index.html; httpd -p $port -h /$port"
    command = daemon(f"for port in {' '.join(ports)}; do {serve}; done")
    client.cli("run", "-d", "--name", "many", *(f"-p{port}" for port in ports), BUSYBOX, *command)
    bindings = client.inspect("container", "many")["NetworkSettings"]["Ports"]
    for port in ports:
        published = int(bindings[f"{port}/tcp"][0]["HostPort"])
        eventually(f"port {port}", partial(fetch, cluster.first.address, published), port)


def test_cpu_shares(cluster: Cluster) -> None:
    client = cluster.docker()
    for name, shares in (("light", 512), ("plain", 0), ("heavy", 2048)):
        client.cli("run", "-d", "--name", name, f"--cpu-shares={shares}", BUSYBOX, *daemon())
    light, plain, heavy = (
        cgroup_value(client, name, "weight") for name in ("light", "plain", "heavy")
    )
    assert light < plain < heavy
    client.cli("update", "--cpu-shares=2048", "light")
    eventually("the updated weight", partial(cgroup_value, client, "light", "weight"), heavy)


def test_volume_bound_to_a_directory(cluster: Cluster) -> None:
    client, directory = cluster.docker(), cluster.write("bound", {"in": "host"})
    options = {"type": "none", "o": "bind", "device": str(directory)}
    client.cli("volume", "create", *(f"-o{key}={value}" for key, value in options.items()), "bound")
    expect("options", client.inspect("volume", "bound")["Options"], options)
    client.cli("run", "--name", "user", "-v", "bound:/data", BUSYBOX, "cp", "/data/in", "/data/out")
    expect("its node", client.inspect("container", "user")["Starling"]["Node"], cluster.first.name)
    expect("removing it while in use", client.exit_code("volume", "rm", "bound"), 1)
    client.cli("rm", "user")
    client.cli("volume", "rm", "bound")
    expect("the file after `volume rm`", (directory / "out").read_text(), "host")


def test_volume_on_tmpfs(cluster: Cluster) -> None:
    client = cluster.docker()
    client.cli("volume", "create", "-otype=tmpfs", "-odevice=tmpfs", "-oo=size=2m,uid=1000", "ram")
    script = "stat -fc %T /data; echo $(($(stat -fc '%b * %S' /data))); stat -c %u /data"
    seen = client.output("run", "--rm", "-v", "ram:/data", BUSYBOX, "sh", "-ec", script)
    expect("type, size and owner", seen.split(), ["tmpfs", str(2 << 20), "1000"])
    client.cli("volume", "rm", "ram")
    expect("another type", client.exit_code("volume", "create", "-otype=nosuch", "other"), 1)


def test_fixed_addresses(cluster: Cluster) -> None:
    client, subnet = cluster.docker(), "172.28.0.0/24"
    client.cli("network", "create", "--subnet", subnet, "fixed")
    expect("subnet", client.inspect("network", "fixed")["IPAM"]["Config"][0]["Subnet"], subnet)
    start = ["run", "-d", "--network", "fixed"]
    client.cli(*start, "--name", "site", "--ip", "172.28.0.10", BUSYBOX, *web_server("site"))
    client.cli(*start, "--name", "user", BUSYBOX, *daemon())
    reached = partial(page, client, "user", "172.28.0.10")
    eventually("by its address", reached, "site")
    endpoint = client.inspect("container", "site")["NetworkSettings"]["Networks"]["fixed"]
    expect("the reported address", endpoint["IPAddress"], "172.28.0.10")
    client.cli("restart", "site")
    eventually("after a restart", reached, "site")

    # The published port keeps it on the same node.
    client.cli("run", "-d", "--name", "late", "-p80", BUSYBOX, *web_server("late"))
    expect("from another network", page(client, "late", "172.28.0.10"), "")
    client.cli("network", "connect", "--ip", "172.28.0.11", "fixed", "late")
    eventually("after connecting", partial(page, client, "user", "172.28.0.11"), "late")
    for what, address in (("taken", "172.28.0.10"), ("outside the subnet", "172.29.0.10")):
        code = client.exit_code(*start, "--ip", address, BUSYBOX, *daemon())
        expect(f"an address that is {what}", code, 125)


def test_bind_keeps_owners_above_a_submount(cluster: Cluster) -> None:
    host, media = cluster.first, cluster.scratch / "media"
    (media / "share").mkdir(parents=True)
    os.chown(media, 1000, 1000)
    # Like a network share, ramfs has no idmapped mounts.
    with mounted(host, "ramfs", media / "share"):
        run(*host.prefix, "touch", media / "share/film")
        script = "stat -c %u /media; touch /media/new; ls /media/share"
        options = ["--rm", "-u", "app", "-v", f"{media}:/media"]
        seen = cluster.docker().output("run", *options, BUSYBOX, "sh", "-ec", script)
    expect("the owner and the submount's files", seen.split(), ["1000", "film"])
    expect("the owner of a new file", (media / "new").stat().st_uid, 1000)
