from dataclasses import replace

import pytest

from ..cluster import ALL_CLIENTS, Cluster, Setup, install_clients, load_busybox
from ..volumes.steps import archives

# Small enough to fill.
DISK_BYTES = 400 << 20


def install() -> None:
    install_clients()
    archives()


def load_images(cluster: Cluster) -> None:
    load_busybox(cluster)
    for host in cluster.hosts:
        host.cli("image", "load", "-i", archives()["stateful"])


@pytest.fixture
def cluster_setup() -> Setup:
    return replace(ALL_CLIENTS, install=install, prepare=load_images, disk_bytes=DISK_BYTES)
