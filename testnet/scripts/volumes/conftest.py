import pytest

from ..cluster import Cluster, Setup
from .steps import archives


def load_images(cluster: Cluster) -> None:
    for host in cluster.hosts:
        for name in ("busybox", "stateful"):
            host.cli("image", "load", "-i", archives()[name])


@pytest.fixture
def cluster_setup() -> Setup:
    return Setup(install=archives, prepare=load_images)
