"""Damaged, full and locked repositories, and deleting backups."""

import os
import shutil
import subprocess
from contextlib import nullcontext

import pytest

from ..common import run, wait_until
from ..compose.steps import cut_power
from ..volumes.steps import eventually, expect_error
from ..volumes.tree import MIB
from .cheap_key import create_repository
from .machines import restic_replaced
from .repositories import flip_a_byte, install_recent_restic, nas_repository, path_repository
from .steps import back_up, backup_ids, configure, new_volume, problem_codes, restore_copy


@pytest.fixture(params=["0.14", "recent"])
def n1(cluster, request):
    host, is_recent = cluster.first, request.param == "recent"
    with restic_replaced(host, install_recent_restic()) if is_recent else nullcontext():
        yield host


def expect_damage(host, *, shown):
    eventually("the problem", lambda: "backup_damaged" in problem_codes(host), shown)


def test_next_backup_replaces_lost_and_corrupt_packs(cluster, repository, n1):
    large, content = new_volume(cluster, n1) / "large", os.urandom(4 * MIB)
    large.write_bytes(content)
    first = back_up(n1)["id"]
    repository.packs()[-1].unlink()
    back_up(n1)
    n1.cli("backup", "verify")

    flip_a_byte(repository.packs()[-1])
    expect_error(n1, "backup_failed", "backup", "verify")
    expect_damage(cluster.hosts[1], shown=True)
    back_up(n1)
    expect_damage(n1, shown=False)
    assert (restore_copy(cluster, "ledger", first) / "large").read_bytes() == content
    assert any(file.is_file() for file in (repository.files / "damaged-packs").rglob("*"))


def test_backup_whose_data_is_gone_stays_a_problem_until_it_is_removed(cluster, repository, n1):
    large = new_volume(cluster, n1) / "large"
    large.write_bytes(os.urandom(4 * MIB))
    lost = back_up(n1)["id"]
    repository.packs()[-1].unlink()
    large.write_text("new")
    good = back_up(n1)["id"]
    assert [backup.get("damaged") for backup in n1.items("backup", "ls")] == [True, None]
    expect_damage(n1, shown=True)
    expect_error(n1, "last_copy", "backup", "rm", good)
    assert n1.json("backup", "rm", lost)["removed"] == [lost]
    expect_damage(n1, shown=False)
    n1.cli("backup", "verify")


def test_only_intact_backup_is_not_removed(cluster, repository):
    n1 = cluster.first
    files = new_volume(cluster, n1)
    intact = back_up(n1)["id"]
    (files / "large").write_bytes(os.urandom(4 * MIB))
    back_up(n1)
    repository.packs()[-1].unlink()
    expect_error(n1, "last_copy", "backup", "rm", intact)
    configure(n1, repository, "--keep-last=1")
    assert n1.json("backup", "prune")["removed"] == []


def test_unreadable_snapshot_is_set_aside(cluster, repository, n1):
    new_volume(cluster, n1)
    older = back_up(n1)["id"]
    back_up(n1)
    flip_a_byte(max(repository.files.glob("snapshots/*"), key=os.path.getmtime))
    shutil.rmtree(n1.path(n1.data / "run/restic-cache"))
    expect_error(n1, "ambiguous", "backup", "restore", "--volume=ledger", "--as=other")
    assert [older, back_up(n1)["id"]] == backup_ids(n1)
    n1.cli("backup", "verify")


def test_repository_without_a_free_byte_recovers(cluster, n1):
    repository = path_repository(n1)
    repository.files.mkdir()
    run(*n1.prefix, "mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", repository.url)
    create_repository(repository.files, repository.password_file.read_text().strip())
    configure(n1, repository)
    large = new_volume(cluster, n1) / "large"
    for _ in range(2):
        large.write_bytes(os.urandom(6 * MIB))
        back_up(n1)
    (repository.files / "other").write_bytes(bytes(shutil.disk_usage(repository.files).free))
    large.write_bytes(os.urandom(2 * MIB))
    configure(n1, repository, "--keep-last=1")
    assert [back_up(n1)["id"]] == backup_ids(n1)
    assert (restore_copy(cluster, "ledger") / "large").read_bytes() == large.read_bytes()


def test_last_copy_expires_only_on_request(cluster, repository):
    n1, n2 = cluster.hosts
    new_volume(cluster, n2)
    expired, last = back_up(n1)["id"], back_up(n1)["id"]
    assert n1.json("backup", "status")["volumes"]["ledger"]["id"] == last
    n1.cli("volume", "rm", "ledger")
    newest = back_up(n1)["id"]
    configure(n1, repository, "--keep-last=1")
    status = n1.json("backup", "status")
    assert status["settings"]["keep"]["last"] == 1
    assert repository.password_file.read_text().strip() not in str(status)
    assert n2.json("backup", "prune")["removed"] == [expired]
    assert [backup.get("last_copy_of") for backup in n1.items("backup", "ls")] == [["ledger"], None]
    assert (restore_copy(cluster, "ledger") / "rows").read_text() == "old"
    expect_error(n1, "last_copy", "backup", "rm", last)
    n1.cli("backup", "rm", last, "--force")
    assert backup_ids(n1) == [newest]


def test_exclusive_lock_of_a_dead_member_is_removed(cluster):
    n1, n2 = cluster.hosts
    repository = nas_repository(cluster.scratch)
    configure(n1, repository)
    back_up(n1)
    restic = ["restic", "--no-cache", "--limit-download=2", "-r", repository.url]
    check = [*n2.prefix, *restic, *repository.access, "check", "--read-data"]
    with subprocess.Popen(check, stdout=subprocess.DEVNULL):
        try:
            wait_until("the lock", lambda: list(repository.files.glob("locks/" + "?" * 64)))
        finally:
            cut_power(n2)
    back_up(n1)
    assert os.listdir(repository.files / "locks") == []
