import pytest

from ..cluster import Setup
from .steps import THREE_HOSTS


@pytest.fixture
def cluster_setup() -> Setup:
    return THREE_HOSTS
