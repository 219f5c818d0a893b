"""Handover, conversion and verification."""

import pytest

from ..common import wait_until
from ..volumes.steps import create_volume, eventually, expect_copies, expect_error, run_batch
from .disks import Canary
from .steps import MIB, TIMEOUT, Volume, serve


def test_create_export_import_and_rm(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.hosts[1], size="70M")
    client, archive = roles.spare, cluster.scratch / "data.tar"
    replication = volume.view()["replication"]
    assert [replication[key] for key in ("copies", "min_copies", "size")] == [2, 1, 80 * MIB]
    assert not replication.get("elastic")
    for host in (roles.primary, roles.replica):
        assert host.path(volume.image(host)).stat().st_blocks * 512 >= 80 * MIB
    expect_error(client, "name_taken", "volume", "create", "data", "--copies=2", "--size=64M")

    assert run_batch(cluster, "ls -A /data; echo old >/data/a", "-v", "data:/data") == ""
    client.cli("volume", "export", "data", "-o", archive)
    run_batch(cluster, "echo new | tee /data/a /data/b", "-v", "data:/data")
    eventually("the users", lambda: volume.view(client)["used_by"], [])
    client.cli("volume", "import", "data", "--replace", "-i", archive)
    client.cli("volume", "move", "data", roles.replica.name)
    assert run_batch(cluster, "cat /data/*", "-v", "data:/data") == "old"

    assert client.cli("volume", "abandon", "data", check=False).returncode != 0
    eventually("the users", lambda: volume.view(client)["used_by"], [])
    client.cli("volume", "rm", "data")
    expect_copies(cluster, "data", [])
    _expect_no_images(cluster)


def _expect_no_images(cluster):
    eventually("the images", lambda: [host.find("image") for host in cluster.hosts], [[], [], []])


@pytest.mark.parametrize(
    "flags",
    [
        "--copies=2",
        "--copies=0 --size=64M",
        "--copies=4 --size=64M",
        "--copies=2 --size=1M",
        "--copies=2 --size=100G",
        "--copies=2 --size=64M --min-copies=3",
        "--copies=2 --size=64M --rebuild-after=9s",
    ],
)
def test_refused_create_leaves_nothing(cluster, flags):
    assert cluster.first.cli("volume", "create", "data", *flags.split(), check=False).returncode
    expect_copies(cluster, "data", [])
    _expect_no_images(cluster)


def test_move_and_change_number_of_copies(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    expect_error(roles.spare, "in_use", "volume", "rm", "data")
    for target in (roles.replica, roles.spare):
        cluster.first.cli("volume", "move", "data", target.name)
        service.expect_on(target)
        volume.wait_healthy(target)
    for copies in (3, 2):
        cluster.first.cli("volume", "update", "data", f"--copies={copies}")
        assert len(volume.wait_healthy().replicas) == copies - 1
        service.expect_on(roles.spare)


def test_drain_and_down_hand_over(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)

    def hand_over(source, target, *command):
        service.shell(source, f"echo kept >/data/unsynced-{source.name}")
        source.cli(*command)
        service.expect_on(target)
        assert service.shell(target, f"cat /data/unsynced-{source.name}") == "kept\n"

    hand_over(roles.primary, roles.replica, "node", "drain", roles.primary.name)
    roles.primary.cli("node", "uncordon", roles.primary.name)
    roles = volume.wait_healthy(roles.replica)
    hand_over(roles.primary, roles.replica, "down", "--stop-tasks")


def test_two_volumes_of_a_job_drain_together(cluster):
    n1 = cluster.first
    data, wal = Volume(cluster), Volume(cluster, "wal")
    data.create(n1)
    wal.create(n1)
    service = serve(data, n1, "-v", "wal:/wal")
    service.shell(n1, "echo kept >/wal/file")
    n1.cli("node", "drain", n1.name)
    wait_until("the task to move", lambda: set(n1.running_on("db")) - {n1.name}, TIMEOUT)
    # A replica on a drained node gives no automatic failover.
    n1.cli("node", "uncordon", n1.name)
    primary = data.wait_healthy().primary
    wal.wait_healthy(primary)
    service.expect_on(primary)
    assert service.shell(primary, "cat /wal/file") == "kept\n"


def test_convert_once_the_data_fits_grow_and_convert_back(cluster):
    n1, n2, _ = cluster.hosts
    volume = Volume(cluster)
    create_volume(cluster, "data", n2)
    service = serve(volume, n2)
    convert = ["volume", "update", "data", "--copies=2", "--size=64M"]
    digest = service.shell(n2, "head -c 66000000 /dev/urandom >/data/big; md5sum /data/big")
    assert n1.cli(*convert, check=False).returncode != 0
    service.expect_on(n2)
    assert service.shell(n2, "md5sum /data/big; rm /data/big") == digest
    _expect_no_images(cluster)

    service.shell(n2, "cd /data; echo x >a; ln a b; ln -s a c; chown 7:8 . a; chmod 2750 . a")
    listing = "cd /data; stat -c '%N %a %u %g %h' . a b c; stat -c %Y a; ls -A"
    files = service.shell(n2, listing)
    n1.cli(*convert)
    replica = volume.wait_healthy(n2).replica
    service.expect_on(n2)
    assert service.shell(n2, listing) == files

    allocate = "fallocate -l 80M /data/big && echo fits; rm /data/big"
    assert service.shell(n2, allocate) == ""
    n1.cli("volume", "update", "data", "--size=128M")
    volume.wait_healthy(n2)
    service.expect_on(n2)
    assert service.shell(n2, allocate) == "fits\n"
    assert n1.cli("volume", "update", "data", "--size=64M", check=False).returncode != 0
    n1.cli("volume", "move", "data", replica.name)
    service.expect_on(replica)

    n1.cli("volume", "update", "data", "--copies=1")
    expect_copies(cluster, "data", [f"{replica.name} current"])
    _expect_no_images(cluster)
    service.expect_on(replica)
    assert service.shell(replica, listing) == files
    assert not volume.view().get("replication")


def test_verify_repairs_each_copy(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    canary, holders = Canary(volume, roles.primary), [roles.primary, roles.replica]
    roles.spare.cli("volume", "verify", "data")

    def counts():
        keys = ("repaired_blocks", "damaged_blocks", "conflicting_blocks")
        return [[volume.mirror(host)[key] for key in keys] for host in holders]

    for block, host in enumerate(holders):
        canary.expect_stored(host)
        canary.damage(host, block)
    roles.spare.cli("volume", "verify", "data")
    for host in holders:
        canary.expect_stored(host)
    eventually("the block counts", counts, [[1, 0, 0]] * 2)
    assert volume.wait_healthy() == roles
    service.commit(roles.primary)

    roles.spare.cli("volume", "move", "data", roles.replica.name)
    service.expect_on(roles.replica)
    canary.expect_served(roles.replica)
