from collections.abc import Iterator

import pytest

from ..cluster import Cluster, Setup
from ..common import apt_install
from .install import install_clients, install_go_client
from .mesos import RACKS, Mesos, Node, wait_until_idle


def install() -> None:
    apt_install("busybox-static", "curl", "openssl")
    install_clients()
    install_go_client()


def prepare(cluster: Cluster) -> None:
    for host, rack in zip(cluster.hosts, RACKS, strict=True):
        assert isinstance(host, Node)
        host.id = host.read("status")["node"]
        host.cli("node", "label", host.name, f"rack={rack}")
    cluster.first.load("busybox")


@pytest.fixture
def cluster_setup() -> Setup:
    """Nothing is removed after a test, so one that leaks a task or an offer fails."""
    return Setup(
        hosts=[Node] * 3,
        disk_bytes=1 << 30,
        install=install,
        prepare=prepare,
        reset=wait_until_idle,
    )


@pytest.fixture
def mesos(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mesos]:
    clients = install_clients()
    monkeypatch.syspath_prepend(clients.python_path)
    log = cluster.scratch / "clients.log"
    log.write_text("")
    nodes = [host for host in cluster.hosts if isinstance(host, Node)]
    mesos = Mesos(nodes, clients.copy_for_tasks(cluster.scratch), cluster.scratch)
    with mesos.cleanup:
        yield mesos
        # pytest shows this only for a failed test.
        print(log.read_text()[-2000:])
