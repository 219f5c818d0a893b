"""A shop whose releases migrate their data, its clients, and the cluster on which they run."""

import itertools
import threading
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http.client import HTTPException
from typing import Any

from ..cluster import Cluster
from ..common import Failure, apt_install, expect, wait_until
from ..common.hosts import Host
from ..compose.steps import Json, Project, home_project, service
from ..docker.registry import REGISTRY_PACKAGES
from ..projects import steps as projects
from ..replication.steps import TIMEOUT

PORT = 8080
ROUTE = "shop.example"
TRIAL = "--trial=2s"
# A release refuses the data of a later one. GET /cgi-bin/order?N stores an order.
START = r"""
[ "$(cat /data/schema || echo 0)" -le $RELEASE ] || exit 3
echo $RELEASE >/data/schema; touch /data/orders; sync -f /data
mkdir -p /tmp/cgi-bin; cd /tmp/cgi-bin
echo '#!/bin/sh -e
echo $QUERY_STRING >>/data/orders; sync /data/orders; echo' >order
echo '#!/bin/sh
echo; echo $RELEASE $(cat /data/schema /data/orders)' >state
chmod +x *; cd ..
"""
SERVE = "httpd"
# It serves for a moment, so that a client that is not held would lose its order.
CRASH = "echo >/data/orders; sync -f /data; httpd; echo dropped the orders; sleep 1; exit 1"


def release(number: int, script: str = SERVE, **keys: Any) -> Json:
    defaults: Json = {"restart": "always", "ports": [f"{PORT}:80"], "volumes": ["data:/data"]}
    return service(START + script, environment={"RELEASE": str(number)}, **defaults | keys)


def define(project: Project, number: int, script: str = SERVE, **keys: Any) -> None:
    project.define({"app": release(number, script, **keys)}, volumes={"data": None})


def open_shop(cluster: Cluster, name: str, **keys: Any) -> Project:
    """Deploy release 1 with two copies, and store the order `first`."""
    project = home_project(cluster, name)
    define(project, 1, **keys)
    project.up("--copies=2")
    wait_until("the shop", lambda: [get(f"{cluster.first.address}:{PORT}", "/cgi-bin/order?first")])
    return project


def get(address: str, path: str, timeout: float = 5) -> str:
    request = urllib.request.Request(f"http://{address}{path}", headers={"Host": ROUTE})
    try:
        with urllib.request.urlopen(request, timeout=timeout) as response:
            return str(response.read().decode().strip())
    except (OSError, HTTPException) as error:
        raise Failure(f"{address}{path}: {error}") from error


def state(host: Host) -> list[str]:
    """Return the release that serves, the version of its data, and its orders."""
    return wait_until(
        "the shop", lambda: get(f"{host.address}:{PORT}", "/cgi-bin/state").split(), TIMEOUT
    )


def revisions(host: Host, project: Project) -> list[Json]:
    return host.items("compose", "-p", project.name, "history")


def wait_for_revision(host: Host, project: Project, number: int) -> list[Json]:
    """Wait until this revision is the current one, and is no longer being applied."""

    def settled() -> list[Json]:
        items = host.listed(f"projects/{project.name}/revisions")
        expect("the last revision", [item["number"] for item in items[-1:]], [number])
        expect("it is being applied", items[-1]["state"] == "applying", False)
        return items

    return wait_until(f"revision {number}", settled, 2 * TIMEOUT, interval=0.5)


@dataclass
class Orders:
    acknowledged: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def wait_for_more(self) -> None:
        known = len(self.acknowledged)
        wait_until("more orders", lambda: len(self.acknowledged) > known + 5, TIMEOUT)


@contextmanager
def ordering(
    addresses: Sequence[str],
    path: str = "/cgi-bin/order",
    patience: float = 200,
    pause: float = 0.05,
) -> Iterator[Orders]:
    """Run a client for each address during the block. None repeats a request."""
    orders, numbers, stop = Orders(), itertools.count(), threading.Event()

    def order(address: str) -> None:
        while not stop.wait(pause):
            number = str(next(numbers))
            try:
                get(address, f"{path}?{number}", patience)
                orders.acknowledged.append(number)
            except Failure as error:
                orders.errors.append(str(error))

    with ThreadPoolExecutor(len(addresses)) as pool:
        clients = [pool.submit(order, address) for address in addresses]
        try:
            orders.wait_for_more()
            yield orders
        finally:
            stop.set()
    for client in clients:
        client.result()


def install() -> None:
    projects.install()
    apt_install("openssh-client", "openssh-server", "openssl", "restic", *REGISTRY_PACKAGES)


SETUP = replace(projects.SETUP, install=install)
