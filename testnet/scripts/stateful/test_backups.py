"""Fixed sequences of the backup operations, which are too slow to leave to a short random run."""

from collections.abc import Sequence

import pytest

from ..cluster import Cluster, Setup
from ..common.hosts import Host
from .interruptions import Fault
from .machine import SETUP, Round, Statistics
from .operations import Choices, lifecycle
from .operations.cluster_backups import (
    Target,
    back_up_interrupted,
    configure_backups,
    restore_from_backup,
)
from .operations.disasters import replace_host, run_drill
from .options import Options
from .workload import State
from .world import World

pytestmark = pytest.mark.fresh_cluster

EVERY_FRONT_END = (
    ("native", "declared anonymous"),
    ("compose", "named"),
    ("docker-compose", "named"),
    ("docker", "named"),
    ("kubectl", "claim"),
)


@pytest.fixture
def cluster_setup() -> Setup:
    return SETUP


@pytest.fixture
def world(cluster: Cluster) -> World:
    return Round(cluster, Options(verbose=True), Statistics()).world


def create_on(world: World, host: Host, workloads: Sequence[tuple[str, str]]) -> None:
    with world.cluster.cordoned(*(other for other in world.cluster.hosts if other is not host)):
        for front_end, variant in workloads:
            lifecycle.create_workload(world, front_end, variant, host)


def stop_start_and_update(world: World) -> None:
    for workload in world.available(State.RUNNING):
        lifecycle.stop_workload(world, workload)
    for _ in world.workloads:
        lifecycle.start(world, Choices([0]))
    for index in range(len(world.workloads)):
        lifecycle.update(world, Choices([index]))
    world.check_disks()


def test_every_front_end_survives_the_loss_of_its_host(world: World) -> None:
    host = world.cluster.first
    configure_backups(world)
    create_on(world, host, EVERY_FRONT_END)
    back_up_interrupted(world, host, host, Fault.KILL_AGENT)
    run_drill(world)
    restore_from_backup(world, host, "w01-data", Target.VOLUME, Fault.POWER_CUT)
    lifecycle.start(world, Choices([0]))
    replace_host(world, host, Fault.KILL_AGENT)
    stop_start_and_update(world)
