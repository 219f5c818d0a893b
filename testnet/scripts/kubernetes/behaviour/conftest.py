from dataclasses import replace

import pytest

from ...cluster import Cluster, Setup
from ...common import apt_install
from ...docker.registry import REGISTRY_PACKAGES
from .. import conftest as suite
from .tools import tools_archive


def install() -> None:
    suite.install()
    apt_install(*REGISTRY_PACKAGES, "apache2-utils", "bind9-dnsutils", "dnsmasq-base")
    tools_archive()


def prepare(cluster: Cluster) -> None:
    suite.prepare(cluster)
    cluster.first.cli("image", "load", "-i", tools_archive())


@pytest.fixture
def cluster_setup(cluster_setup: Setup) -> Setup:
    return replace(cluster_setup, install=install, prepare=prepare)
