"""A host's disk is reverted to a snapshot of its virtual machine."""

import time

import pytest

from ..common.hosts import power_off_together
from ..hardware import revert_disk, snapshot_disk
from .faults import PROMOTION_DELAY
from .steps import Volume, rescued, serve

# The primary no longer tracks a write of this age, in any release.
FORGOTTEN_AFTER = 65
# The other voters know by then that a copy was written.
STAMPED_AFTER = 13

pytestmark = pytest.mark.destroys_cluster


def commit_for(seconds, service, host):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        service.commit(host)
        time.sleep(2)


def test_reverted_replica_gets_every_write(cluster):
    n1, n2, n3 = cluster.hosts
    volume = Volume(cluster)
    service = serve(volume, volume.create(n1, copies=3).primary)
    snapshot = snapshot_disk(n3)
    service.shell(n1, "dd if=/dev/urandom of=/data/old bs=1M count=16 conv=fsync; sync /data")
    digest = service.shell(n1, "md5sum /data/old")
    commit_for(FORGOTTEN_AFTER, service, n1)
    for _ in range(2):
        revert_disk(n3, snapshot)
        service.commit(n1)
        volume.wait_state(n3, "stale", seen_by=n1)
        n3.boot()
        volume.wait_healthy(n1)
    for host in (n2, n3):
        n1.cli("volume", "move", volume.name, host.name)
        service.expect_on(host)
        assert service.shell(host, "md5sum /data/old") == digest
        volume.wait_healthy(host)
    n1.cli("volume", "verify", volume.name)


def test_reverted_replica_is_not_promoted(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    snapshot = snapshot_disk(roles.replica)
    commit_for(STAMPED_AFTER, service, roles.primary)
    roles.primary.power_off()
    revert_disk(roles.replica, snapshot)
    roles.replica.boot()
    time.sleep(PROMOTION_DELAY + 5)
    assert volume.states(roles.replica)[roles.replica.name] == "stale"
    roles.primary.boot()
    service.expect_on(roles.primary)
    volume.wait_healthy(roles.primary)
    roles.spare.cli("volume", "verify", volume.name)


def test_reverted_primary_gets_every_write(cluster):
    """It loses one write, and then enough for the other voters to have a later stamp."""
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    for seconds in (1, STAMPED_AFTER):
        assert volume.wait_healthy() == roles
        snapshot = snapshot_disk(roles.primary)
        commit_for(seconds, service, roles.primary)
        revert_disk(roles.primary, snapshot)
        roles.primary.boot()
        service.expect_on(roles.replica)
        volume.wait_healthy(roles.replica)
        roles.spare.cli("volume", "move", volume.name, roles.primary.name)
        service.expect_on(roles.primary)


def test_reverted_majority_keeps_the_late_copy(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service, image = serve(volume, roles.primary), volume.image(roles.replica)
    snapshots = {host: snapshot_disk(host) for host in (roles.primary, roles.spare)}
    service.commit(roles.primary)
    service.commit(roles.primary)
    power_off_together(cluster.hosts)
    for host, snapshot in snapshots.items():
        revert_disk(host, snapshot)
        host.boot()
    acknowledged, service.rows = service.rows, service.rows[:1]
    service.expect_on(roles.primary)
    # The reverted copy ends up with more writes than the complete one.
    commit_for(STAMPED_AFTER, service, roles.primary)

    roles.replica.boot()
    volume.wait_state(roles.replica, "diverged", seen_by=roles.primary)
    service.expect_on(roles.primary)
    with rescued(roles.replica, image) as files:
        assert (files / "rows").read_text().split() == acknowledged
