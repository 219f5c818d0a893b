from collections.abc import Iterator

import pytest

from ..cluster import Cluster
from .steps import mirror_logs


@pytest.fixture(autouse=True)
def _print_mirror_logs(cluster: Cluster) -> Iterator[None]:
    """pytest shows the output only for a failed test."""
    yield
    print(mirror_logs(cluster))
