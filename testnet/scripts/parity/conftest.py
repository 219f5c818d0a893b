import pytest

from ..cluster import Setup
from .steps import SETUP


@pytest.fixture
def cluster_setup() -> Setup:
    return SETUP
