import pytest

from ..cluster import Cluster, Setup
from .repositories import Repository, quick_repository
from .steps import SETUP, configure


@pytest.fixture
def cluster_setup() -> Setup:
    return SETUP


@pytest.fixture
def repository(cluster: Cluster) -> Repository:
    """A new repository on the first host's disk, configured without a schedule."""
    repository = quick_repository(cluster.first)
    configure(cluster.first, repository)
    return repository
