from dataclasses import replace

import pytest

from ...cluster import Cluster, Setup
from .. import conftest as suite
from .tools import tools_archive


def install() -> None:
    suite.install()
    tools_archive()


def prepare(cluster: Cluster) -> None:
    suite.prepare(cluster)
    cluster.first.cli("image", "load", "-i", tools_archive())


@pytest.fixture
def cluster_setup(cluster_setup: Setup) -> Setup:
    return replace(cluster_setup, install=install, prepare=prepare)
