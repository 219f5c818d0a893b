"""The first host's disk damages blocks, becomes slow or hangs."""

import os
from pathlib import Path

import pytest

from ..cluster import Setup, load_busybox
from ..common import Failure
from ..common.hosts import Host
from ..hardware import Hardware, disk_slow
from ..operations.steps import wait_for_no_problem, wait_for_problem
from ..volumes.steps import eventually, expect_error
from .disks import Canary, copies_hung
from .steps import MIB, QUICK_REBUILD, Ticker, Volume, serve

SETUP = Setup(hosts=(Hardware(), Host, Host), prepare=load_busybox)


@pytest.fixture
def cluster_setup():
    return SETUP


def test_reads_repair_blocks_and_report_the_disk(cluster):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1)
    service = serve(volume, n1)
    task, canary = service.task(n1), Canary(volume, n1)
    canary.damage(n1, 0)
    canary.damage(n1, 30)
    canary.make_unreadable(n1, 60)
    with pytest.raises(Failure):
        canary.expect_stored(n1)
    canary.expect_served(n1)
    # A read does not wait for its repair to be flushed.
    eventually("the repairs to reach the disk", lambda: canary.expect_stored(n1), None)

    problem = wait_for_problem(roles.spare, "disk_failing", n1.name)
    device = n1.mounted_disk().stat().st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    assert problem["severity"] == "warning"
    assert name in problem["cause"]
    assert volume.mirror(n1)["repaired_blocks"] >= 3
    assert volume.mirror(roles.replica)["repaired_blocks"] == 0
    assert volume.wait_healthy() == roles
    assert service.task(n1) == task
    cluster.reset()
    wait_for_no_problem(roles.spare, n1.name)


# A node refuses work for longer after a hang than a new cluster takes to form.
@pytest.mark.destroys_cluster
def test_slow_disk_keeps_its_task_and_hung_disk_fails_over(cluster):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1)
    service = serve(volume, n1, on_start=Ticker.SCRIPT)
    ticker = Ticker(n1)
    # The queue takes longer than the lease to drain.
    with disk_slow(n1, bytes_per_second=2 * MIB):
        service.shell(n1, "dd if=/dev/urandom of=/data/bulk bs=1M count=24 conv=fsync")
        service.commit(n1)
    ticker.wait_for_write()
    assert volume.wait_healthy() == roles

    with copies_hung(cluster, n1):
        service.expect_on(roles.replica)
    ticker.wait_for_exit()
    volume.wait_healthy(roles.replica)
    service.expect_on(roles.replica)
    n1.cli("volume", "verify", volume.name)


@pytest.mark.destroys_cluster
def test_last_copy_with_a_bad_sector_is_served_and_copied(cluster):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1, QUICK_REBUILD)
    service = serve(volume, n1)
    task, canary = service.task(n1), Canary(volume, n1)
    canary.make_unreadable(n1)
    canary.damage(roles.replica)
    expect_error(roles.spare, "copies_differ", "volume", "verify", volume.name)
    eventually("the damage", lambda: volume.mirror(n1)["damaged_blocks"], 1)
    replication = volume.view(n1)["replication"]
    assert replication["problems"] and not replication["healthy"]

    roles.replica.power_off()
    service.commit(n1)
    volume.wait_state(roles.spare, "in-sync", seen_by=n1)
    assert service.task(n1) == task
    n1.cli("volume", "move", "-d", volume.name, roles.spare.name)
    service.expect_on(roles.spare)
    eventually("the damage", lambda: volume.mirror(roles.spare)["damaged_blocks"], 1)
    with pytest.raises(OSError):
        (volume.files(roles.spare) / canary.name).read_bytes()
