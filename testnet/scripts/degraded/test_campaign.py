"""A short run of the campaign."""

import pytest

from ..hardware.host import CAN_LIMIT
from .campaign import run_campaign
from .workload import SETUP


@pytest.fixture
def cluster_setup():
    return SETUP


@pytest.mark.skipif(not CAN_LIMIT, reason="a small host needs cgroup v1")
@pytest.mark.destroys_cluster
def test_partial_faults_harm_nothing_healthy(cluster, seed, size):
    assert run_campaign(cluster, ["leak", "switch_restart", "flap"] * size, seed) == []
