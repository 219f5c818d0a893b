from collections.abc import Iterator
from pathlib import Path

import pytest

from ..cluster import start_cluster
from ..conftest import CLUSTER
from .lab import TWO_HOSTS, Lab


@pytest.fixture(scope="module")
def lab(starling: Path) -> Iterator[Lab]:
    """One cluster for a file. It is not reset, so each test uses its own names and ports."""
    with start_cluster(starling, TWO_HOSTS) as cluster:
        yield Lab(cluster)


@pytest.fixture(autouse=True)
def _clean_up(request: pytest.FixtureRequest, lab: Lab) -> Iterator[None]:
    request.node.stash[CLUSTER] = lab.cluster
    with lab.cleanup:
        yield
