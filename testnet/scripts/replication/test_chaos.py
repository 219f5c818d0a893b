"""A short run of the fault campaign."""

import pytest

from .chaos import SETUP, run_campaign


@pytest.fixture
def cluster_setup():
    return SETUP


@pytest.mark.destroys_cluster
def test_databases_lose_no_commit(cluster, seed, size):
    kinds = [
        "killed_mirror",
        "blackout_without_primary",
        "one_way_partition",
        "during_resync",
        "full_disk",
        "checkpoint",
        "during_growth",
        "rollback",
    ]
    run_campaign(cluster, kinds * size, seed)
