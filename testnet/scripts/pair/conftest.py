from collections.abc import Iterator

import pytest

from ..backups.repositories import sftp_repository
from ..cluster import Cluster, Setup
from ..replication.tiebreaker import Store
from .steps import SETUP


@pytest.fixture
def cluster_setup() -> Setup:
    return SETUP


@pytest.fixture
def store(cluster: Cluster) -> Iterator[Store]:
    """An SFTP server that is not yet the tie-breaker."""
    with sftp_repository(cluster.scratch) as repository:
        yield Store(repository)
