import pytest

from ..cluster import Setup, load_busybox


@pytest.fixture
def cluster_setup() -> Setup:
    return Setup(prepare=load_busybox)
