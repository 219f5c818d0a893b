"""The cluster setup of the parity tests, their services and their common steps."""

import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ..cluster import DOCKER_LISTEN, Cluster
from ..common import Arg, apt_install, expect, image_archive, wait_until
from ..common.hosts import GATEWAY
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from ..compose.steps import Json, service
from ..docker.steps import traefik_image
from ..network.floating import holders
from ..network.lab import background
from ..projects import steps as projects
from ..replication.steps import TIMEOUT
from .hosts import Server
from .lan import SUBNET, dig

API_PORT = 7829
MACVLAN = {
    "driver": "macvlan",
    "driver_opts": {"parent": "eth0"},
    "ipam": {"config": [{"subnet": SUBNET, "gateway": GATEWAY}]},
}
COPY_DNSMASQ = r"""
program=/usr/sbin/dnsmasq
cp --parents --dereference $program $(ldd $program | grep -o '[[:space:]]/[^ ]*') .
"""


def eventually(what: str, actual: Callable[[], object], expected: object) -> None:
    """Wait for as long as a failover can take on a busy machine."""

    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT)


def name_server(*ports: int, **keys: Any) -> Json:
    """Return a service with dnsmasq on each port. It forwards other names to the gateway."""
    options = f"--user=root --group=root --pid-file= --no-resolv --cache-size=0 --server={GATEWAY}"
    records = "--txt-record=node.test,$STARLING_NODE --txt-record=port.test,$port"
    each = " ".join(map(str, ports or [53]))
    script = f"for port in {each}; do dnsmasq --port=$port {options} {records}; done"
    return service(script, image="dnsmasq", **keys)


def answering_node(address: str) -> str:
    """Return the node of the `name_server` at this address."""
    return dig(address, "node.test", "TXT")


def source_address(exec_prefix: Sequence[Arg]) -> str:
    """Connect from a container to the gateway, and return the address that the gateway sees."""
    with socket.create_server((GATEWAY, 0)) as listener:
        listener.settimeout(TIMEOUT)
        with background(*exec_prefix, "nc", GATEWAY, str(listener.getsockname()[1])):
            connection, (address, _) = listener.accept()
            connection.close()
    return str(address)


def load_everywhere(cluster: Cluster, archive: Path) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.cli("image", "load", "-i", archive), cluster.hosts))


def dnsmasq_image() -> Path:
    return write_archive("dnsmasq", [busybox_layer(COPY_DNSMASQ)], BUSYBOX_CONFIG)


def _install() -> None:
    apt_install("bind9-dnsutils", "busybox-static", "dnsmasq-base")
    dnsmasq_image()
    traefik_image()


def _prepare(cluster: Cluster) -> None:
    load_everywhere(cluster, image_archive("busybox"))
    load_everywhere(cluster, dnsmasq_image())


def _reset(cluster: Cluster) -> None:
    """Also remove the floating addresses and the networks, whose subnets would conflict."""
    cluster.recover()
    projects.SETUP.reset(cluster)
    host = cluster.first
    for item in host.items("network", "address", "ls"):
        host.cli("network", "address", "rm", item["address"])
        eventually("the release", partial(holders, cluster.hosts, item["address"]), [])
    if names := [item["name"] for item in host.listed("networks") if item["name"] != "default"]:
        host.cli("network", "rm", *names)


SETUP = replace(
    projects.SETUP,
    flags=[f"--http-listen=0.0.0.0:{API_PORT}", DOCKER_LISTEN],
    hosts=[Server] * 3,
    install=_install,
    prepare=_prepare,
    reset=_reset,
)
