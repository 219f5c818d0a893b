"""A fixed sequence of the mistakes, which are too slow to leave to a short random run."""

import pytest

from ..cluster import Cluster, Setup
from .machine import SETUP, Round, Statistics
from .operations import Choices, lifecycle, mistakes
from .options import Options

pytestmark = pytest.mark.fresh_cluster


@pytest.fixture
def cluster_setup() -> Setup:
    return SETUP


def test_no_mistake_costs_a_record(cluster: Cluster) -> None:
    round_ = Round(cluster, Options(verbose=True), Statistics())
    world = round_.world
    lifecycle.create_workload(world, "compose", "named seeded copies", cluster.first)
    lifecycle.create_workload(world, "docker-compose", "named", cluster.first)
    for index in range(2):
        mistakes.unrelated_checkout(world, Choices([index]))
    mistakes.old_checkout(world, Choices([0]))
    lifecycle.update(world, Choices([0]))
    # A deployer on another node rolls back, and runs `up` in a copy of the checkout.
    mistakes.commands_from_anywhere(world, Choices([0, 1, 2, 1, 0, 1]))
    # The primary is isolated, and still has its lease at the first command.
    mistakes.commands_in_partition(world, Choices([0]))
    round_.finish()
