"""Settings and retention. The schedules are in test_waits.py."""

import os
from pathlib import Path

import pytest

from ..compose.steps import error_of
from ..data.steps import on
from ..volumes.steps import expect_running, start_service
from ..volumes.tree import MIB
from .repositories import quick_repository
from .steps import (
    back_up,
    backup_ids,
    configure,
    expect_warning,
    new_volume,
    restore_copy,
    start_db,
)


def test_retention_frees_space_and_kept_backups_restore(cluster):
    n1 = cluster.first
    repository = quick_repository(n1)
    configure(n1, repository, "--keep-last=2")
    files = new_volume(cluster, n1)
    (files / "large").write_bytes(os.urandom(16 * MIB))
    back_up(n1)
    (files / "large").unlink()
    kept = {}
    for rows in ("two", "six"):
        (files / "rows").write_text(rows)
        # Neither the size nor the modification time shows the change.
        os.utime(files / "rows", (0, 0))
        kept[back_up(n1)["id"]] = rows

    assert backup_ids(n1) == list(kept)
    for backup, rows in kept.items():
        assert (restore_copy(cluster, "ledger", backup) / "rows").read_text() == rows
    assert repository.stored_bytes() < 16 * MIB


def test_configure_keeps_what_it_does_not_name(cluster):
    n1, n2 = cluster.hosts
    repository = quick_repository(n1)
    flags = ["--keep-last=30", "--keep-monthly=12", "--max-pause=7s", "--verify-schedule=@yearly"]
    configure(n1, repository, *flags, "--exclude=a", "--exclude=b")
    before = n1.read("backups/settings")
    n1.cli("backup", "configure", repository.url, "--schedule=@yearly", "--keep-daily=2")
    n2.cli("backup", "configure", "--exclude=c", "--include=a")
    mistyped = n2.cli("--json", "backup", "configure", "--keep-last=1", "--include=d", check=False)
    assert error_of(mistyped)["code"] == "not_excluded"
    keep = {"last": 30, "daily": 2, "weekly": 0, "monthly": 12}
    changes = {"schedule": "@yearly", "keep": keep, "exclude": ["b", "c"]}
    assert n2.read("backups/settings") == before | changes

    back_up(n1)
    n1.cli("backup", "disable")
    configure(n1, repository)
    assert n1.read("backups/settings")["keep"] == keep


def test_written_host_path_is_saved_or_fails_the_backup(cluster, repository):
    n1 = cluster.first
    data, around = n1.disk / "orders", Path(repository.url).parent
    n1.path(data).mkdir()
    (n1.path(data) / "rows").write_text("old")
    mounts = [f"--volume={path}:/mnt/{n}" for n, path in enumerate((data, around, "/", "/run"))]
    start_service(cluster, "db", *mounts, *on(n1))
    expect_running(cluster, "db", n1)
    (failure,) = back_up(n1, "partial")["failures"]
    assert str(around) in failure
    expect_warning(cluster, shown=True)

    assert str(around) not in n1.cli("backup", "configure", f"--exclude={around}").stderr
    assert f"{data}/rows" in n1.cli("backup", "configure", f"--exclude={data}/rows").stderr
    assert back_up(n1)["directories"] == [str(data)]
    (n1.path(data) / "rows").unlink()
    n1.cli("backup", "restore", "--path", data / "rows")
    assert (n1.path(data) / "rows").read_text() == "old"


@pytest.mark.parametrize("rule", ["--keep-last=1", "--keep-daily=1"])
def test_partial_backups_do_not_displace_a_complete_one(cluster, rule):
    n1 = cluster.first
    configure(n1, quick_repository(n1), rule)
    files = new_volume(cluster, n1)
    start_db(cluster, n1, "--backup-command", "grep -q old /data/rows")
    good = back_up(n1)["id"]

    (files / "rows").write_text("bad")
    assert "db" in str(back_up(n1, "partial")["failures"])
    expect_warning(cluster, shown=True)
    assert (restore_copy(cluster, "ledger", good) / "rows").read_text() == "old"

    (files / "rows").write_text("old")
    newest = back_up(n1)["id"]
    assert backup_ids(n1) == [newest]
    expect_warning(cluster, shown=False)
