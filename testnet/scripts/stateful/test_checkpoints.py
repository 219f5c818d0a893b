"""A fixed sequence of the operations that return to a checkpoint."""

import pytest

from .machine import SETUP, Round, Statistics
from .operations import Choices, lifecycle, projects
from .options import Options

pytestmark = pytest.mark.fresh_cluster


@pytest.fixture
def cluster_setup():
    return SETUP


def test_undone_updates_cost_no_earlier_record(cluster):
    round_ = Round(cluster, Options(verbose=True, timeout=90), Statistics())
    world = round_.world
    lifecycle.create_workload(world, "compose", "named seeded copies", cluster.first)
    projects.bad_update(world, Choices([0, 1]))
    projects.roll_back_data(world, Choices([0]))
    # A host loses power 2 s after the command.
    projects.bad_update(world, Choices([0, 0, 2, 0, 0]))
    round_.finish()
