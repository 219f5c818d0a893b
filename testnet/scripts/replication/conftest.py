from collections.abc import Iterator
from contextlib import suppress

import pytest

from ..cluster import Cluster, Setup, load_busybox
from ..common import Failure
from .steps import discard_volumes, mirror_logs


@pytest.fixture
def cluster_setup() -> Setup:
    return Setup(prepare=load_busybox)


@pytest.fixture(autouse=True)
def _finish(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[None]:
    yield
    # pytest shows the output only for a failed test.
    print(mirror_logs(cluster))
    # Without a quorum, the last host to shut down would wait 20 s for each mounted volume.
    if request.node.get_closest_marker("destroys_cluster"):
        with suppress(Failure):
            discard_volumes(cluster)
