"""A backup reads a replicated volume from a snapshot of its blocks."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from ..common import run, wait_until
from ..compose.steps import cut_power
from ..hardware import disk_filled
from ..replication.disks import Canary
from ..replication.steps import Volume, signal_mirror
from ..volumes.steps import eventually
from ..volumes.tree import MIB
from .machines import restic_delayed
from .steps import back_up, files_of, restore_copy, start_db, wait_for_copies

TABLE_BYTES = 4 * MIB


def start_with_table(cluster, host, *flags):
    options = ["--copies=2", "--size=64M", "--node", host.name, *flags]
    host.cli("volume", "create", "ledger", *options)
    table = files_of(cluster, host, "ledger") / "table"
    table.touch()
    start_db(cluster, host)
    return table, overwrite(table)


def overwrite(file):
    content = os.urandom(TABLE_BYTES)
    with file.open("r+b") as opened:
        opened.write(content)
        opened.flush()
        os.fsync(opened)
    return content


def snapshot_mounts(host):
    mounts = run(*host.prefix, "cat", "/proc/mounts").stdout.splitlines()
    return [line.split()[2] for line in mounts if ".snapshot/" in line]


@contextmanager
def slow_backup(cluster):
    """Run the block once the second host has its snapshot. Yields the command's future."""
    n1, n2 = cluster.hosts
    with ThreadPoolExecutor(1) as pool, restic_delayed(n2, "source=ledger") as wait_for_restic:
        backup = pool.submit(n1.cli, "backup", "run", check=False, timeout=300)
        wait_for_restic()
        yield backup


def test_damage_and_later_writes_do_not_reach_the_backup(cluster, repository):
    n2 = cluster.hosts[1]
    table, old = start_with_table(cluster, n2)
    wait_for_copies(cluster, "ledger")
    canary = Canary(Volume(cluster, "ledger"), n2)
    canary.damage(n2)
    with slow_backup(cluster) as backup:
        assert "ext4" in snapshot_mounts(n2)
        new = overwrite(table)
    assert backup.result().returncode == 0
    assert snapshot_mounts(n2) == []
    assert table.read_bytes() == new
    cluster.first.cli("volume", "verify", "ledger")
    cluster.first.cli("rm", "db")
    restored = restore_copy(cluster, "ledger")
    assert (restored / "table").read_bytes() == old
    assert (restored / canary.name).read_bytes() == canary.content


def test_snapshot_without_space_fails_the_backup_and_no_write(cluster, repository):
    n2 = cluster.hosts[1]
    table, _ = start_with_table(cluster, n2)
    with slow_backup(cluster) as backup, disk_filled(n2):
        new = overwrite(table)
    assert backup.result().returncode == 1
    assert cluster.first.json("backup", "inspect")["volumes"] == []
    assert snapshot_mounts(n2) == []
    assert table.read_bytes() == new
    cluster.first.cli("volume", "verify", "ledger")


@pytest.mark.parametrize("victim", ["mirror", "agent"])
def test_interrupted_backup_leaves_no_snapshot(cluster, repository, victim):
    n2 = cluster.hosts[1]
    _, content = start_with_table(cluster, n2)
    with slow_backup(cluster) as backup:
        if victim == "mirror":
            signal_mirror(n2, "KILL")
        else:
            run(*n2.prefix, "kill", "-s", "KILL", str(n2.read("status")["pid"]))
    cluster.recover()
    assert backup.result().returncode != 0
    eventually("the snapshot to be discarded", lambda: snapshot_mounts(n2), [])

    wait_for_copies(cluster, "ledger")
    back_up(cluster.first)
    cluster.first.cli("rm", "db")
    assert (restore_copy(cluster, "ledger") / "table").read_bytes() == content


def test_last_copy_is_backed_up_while_writes_wait_for_the_replica(cluster, repository):
    n1, n2 = cluster.hosts
    _, content = start_with_table(cluster, n1, "--min-copies=2")
    cut_power(n2)
    wait_until("a lost copy", lambda: not cluster.volumes()["ledger"]["replication"]["healthy"])
    with ThreadPoolExecutor(1) as pool:
        write = pool.submit(n1.cli, "exec", "db", "sh", "-ec", "echo >/data/held; sync /data/held")
        assert back_up(n1)["volumes"] == ["ledger"]
        assert not write.done()
        n2.boot()
        write.result()
    n1.cli("rm", "db")
    assert (restore_copy(cluster, "ledger") / "table").read_bytes() == content
