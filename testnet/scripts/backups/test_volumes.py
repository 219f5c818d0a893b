"""Restoring one volume."""

import os
import subprocess

import pytest

from ..common import run, wait_until
from ..data.steps import expect_rows
from ..volumes.steps import (
    directory_of,
    expect_copies,
    expect_error,
    expect_file,
    expect_running,
    record,
    start_service,
)
from ..volumes.tree import expect_same, populate, snapshot, without_holes
from .machines import restic_delayed, restic_replaced
from .repositories import install_recent_restic, quick_repository
from .steps import back_up, configure, new_volume, restore_copy, start_db, wait_for_copies

RESTORE = ["backup", "restore", "--volume=ledger"]


def test_removed_volume_returns_with_its_metadata(cluster, repository):
    n1, n2 = cluster.hosts
    files = new_volume(cluster, n2)
    populate(files)
    os.setxattr(files, "user.top", b"\xff")
    expected = snapshot(files)
    back_up(n1)
    expect_same("the original", snapshot(files), expected)
    n1.cli("volume", "rm", "ledger")
    expect_copies(cluster, "ledger", [])
    expect_file(cluster, "rows", {})

    n2.cli(*RESTORE, "--node", n1.name)
    expect_copies(cluster, "ledger", ["n1 current"])
    # restic restores holes from version 0.15, and Debian 12 has 0.14.
    expect_same("the volume", snapshot(directory_of(cluster, n1, "rows")), without_holes(expected))
    assert os.getxattr(directory_of(cluster, n1, "rows"), "user.top") == b"\xff"
    with restic_replaced(n2, install_recent_restic()):
        n2.cli(*RESTORE, "--as=sparse", "--node", n2.name)
    expect_same("the volume", snapshot(directory_of(cluster, n2, "rows")), expected)


@pytest.mark.parametrize(
    "flags",
    [[], ["--copies=2", "--size=128M"]],
    ids=["plain", "replicated"],
)
def test_replacing_needs_the_flag_and_stopped_tasks(cluster, repository, flags):
    n1, n2 = cluster.hosts
    n1.cli("volume", "create", "ledger", "--node", n2.name, *flags)
    other = new_volume(cluster, n2, "other") / "rows"
    start_db(cluster, n2)
    n1.cli("exec", "db", "sh", "-ec", record("rows", "old"))
    back_up(n1)
    n1.cli("exec", "db", "sh", "-ec", f"{record('rows', 'new')}; touch /data/later")
    other.write_text("new")

    expect_error(n1, "name_taken", *RESTORE)
    expect_error(n1, "in_use", *RESTORE, "--replace")
    expect_error(n1, "no_such_volume", "backup", "restore", "--volume=unknown")
    expect_error(n1, "not_empty", "backup", "restore", *repository.flags)
    expect_rows(cluster, "old new")

    n1.cli("stop", "db")
    assert n1.cli(*RESTORE, "--replace", "0123abcd", check=False).returncode != 0
    n1.cli(*RESTORE, "--replace")
    n1.cli("start", "db")
    expect_rows(cluster, "old")
    assert n1.cli("exec", "db", "ls", "-A", "/data").stdout.split() == ["rows"]
    assert other.read_text() == "new"
    if flags:
        wait_for_copies(cluster, "ledger")
        n1.cli("volume", "verify", "ledger")


@pytest.mark.parametrize("client", [0, 1], ids=["other_node", "same_node"])
def test_interrupted_replacement_keeps_the_data(cluster, repository, client):
    n2, client = cluster.hosts[1], cluster.hosts[client]
    rows = new_volume(cluster, n2) / "rows"
    back_up(client)
    rows.write_text("new")

    def find(host, pattern):
        return run(*host.prefix, "pgrep", "--full", pattern, check=False).stdout.split()

    with restic_delayed(n2, "--target") as wait_for_restic:
        argv = [*client.prefix, client.binary, *RESTORE, "--replace"]
        with subprocess.Popen(argv, env={**os.environ, **client.env}):
            wait_for_restic()
            run(*client.prefix, "kill", "-s", "TERM", *find(client, "backup restore"))
        wait_until("the restore to stop", lambda: not find(n2, "restore --json"))
    expect_file(cluster, "rows", {n2.name: "new"})
    client.cli(*RESTORE, "--replace")
    expect_file(cluster, "rows", {n2.name: "old"})


def test_excluded_volume_is_named_and_not_stored(cluster):
    n1, n2 = cluster.hosts
    configure(n1, quick_repository(n1), "--exclude=ledger")
    new_volume(cluster, n2)
    new_volume(cluster, n2, "other")
    report = back_up(n1)
    assert report["volumes"] == ["other"]
    assert "ledger" in str(report["omitted"])
    assert n1.cli(*RESTORE, "--as=copy", check=False).returncode != 0


def test_each_replicas_copy_is_kept(cluster, repository):
    flags = ["-v", "ledger:/data", "--replicas-max-per-node=1"]
    start_service(cluster, "db", *flags, replicas=2, on_start=record("rows"))
    expect_running(cluster, "db", *cluster.hosts)
    expect_file(cluster, "rows", {name: name for name in cluster.names})
    back_up(cluster.first)
    expect_error(cluster.first, "ambiguous", *RESTORE, "--as=other")
    for name in cluster.names:
        assert (restore_copy(cluster, "ledger", "--from", name) / "rows").read_text() == f"{name}\n"
