"""Backups of running tasks: consistency, the bounded pause and the pre-backup command."""

import json
import mmap
import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import run, wait_until
from ..common.freezer import is_frozen
from ..compose.steps import new_project, service
from ..data.steps import expect_rows
from ..replication.disks import cached_bytes
from ..volumes.steps import BUSYBOX, create_volume, daemon, eventually, expect_running
from ..volumes.tree import MIB
from .machines import restic_delayed
from .repositories import quick_repository
from .steps import (
    back_up,
    configure,
    expect_warning,
    files_of,
    new_volume,
    problem_codes,
    restore_copy,
    start_db,
)

# At any instant, no file is longer than the one before it, or two bytes shorter than the first.
APPEND_IN_ORDER = "while :; do echo >>/data/a; echo >>/data/z; echo >>/log/a; usleep 100; done"
REPLICATED = ["--copies=2", "--size=128M"]


def expect_growth(file):
    size = file.stat().st_size
    wait_until("the task to write", lambda: file.stat().st_size > size, interval=0.05)


def start_busy_task(cluster, host, *flags):
    """Start a task that keeps changing a large file, so that its pause is long. Return the file."""
    large = new_volume(cluster, host) / "large"
    large.write_bytes(os.urandom(MIB) * 256)
    script = "sleep 2d & while :; do echo >>/data/large; usleep 2000; done"
    start_db(cluster, host, *flags, on_start=script)
    expect_growth(large)
    return large


@pytest.mark.parametrize("flags", [[], REPLICATED], ids=["plain", "replicated"])
def test_volumes_of_a_task_are_captured_at_one_instant(cluster, repository, flags):
    n1, n2 = cluster.hosts
    n1.cli("volume", "create", "ledger", "--node", n2.name, *flags)
    create_volume(cluster, "log", n2)
    log = files_of(cluster, n2, "log") / "a"
    script = f"head -c {8 * MIB} /dev/urandom >/data/m; echo >>/data/starts; {APPEND_IN_ORDER}"
    start_db(cluster, n2, "-v", "log:/log", on_start=script)
    wait_until("the task to write", log.exists)
    before = log.stat().st_size

    back_up(n1)
    expect_growth(log)
    assert n1.cli("exec", "db", "cat", "/data/starts").stdout == "\n"
    n1.cli("rm", "db")
    data, log = (restore_copy(cluster, volume) for volume in ("ledger", "log"))
    first, second, third = (file.stat().st_size for file in (data / "a", data / "z", log / "a"))
    assert before <= third <= second <= first <= third + 1


def test_unchanged_files_are_neither_copied_nor_read(cluster, repository):
    n1, n2 = cluster.hosts
    files, content = new_volume(cluster, n2), os.urandom(MIB) * 48
    (files / "large").write_bytes(content)
    os.link(files / "large", files / "link")
    start_db(cluster, n2, on_start="while :; do echo >>/data/log; usleep 20000; done")
    filler = n2.path(n2.disk / "filler")
    # A copy leaves 128 MiB free.
    run("fallocate", "-l", str(shutil.disk_usage(files).free - 160 * MIB), filler)
    back_up(n1)
    run("dd", f"if={files}/large", "iflag=nocache", "count=0")
    (files / "rows").write_text("new")
    back_up(n1)
    assert cached_bytes(files / "large") == 0
    filler.unlink()
    n1.cli("rm", "db")
    restored = restore_copy(cluster, "ledger")
    assert ((restored / "link").read_bytes(), (restored / "rows").read_text()) == (content, "new")
    assert (restored / "large").stat().st_nlink == 2


def test_write_that_changes_no_time_is_saved(cluster, repository):
    n1, n2 = cluster.hosts
    files = new_volume(cluster, n2)
    (files / "table").write_text("aaaa")
    # Change times are trusted from this age on.
    time.sleep(2)
    with (
        (files / "table").open("r+b") as file,
        mmap.mmap(file.fileno(), 0) as page,
        ThreadPoolExecutor(1) as pool,
    ):
        with restic_delayed(n2, "--ignore-inode") as wait_for_copy:
            with restic_delayed(n2, "in-place") as wait_for_draft:
                first = pool.submit(back_up, n1)
                wait_for_draft()
                page[:] = b"bbbb"
            wait_for_copy()
            page[:] = b"cccc"
        first = first.result()["id"]
    assert (restore_copy(cluster, "ledger", first) / "table").read_text() == "bbbb"
    time.sleep(2)
    back_up(n1)
    assert (restore_copy(cluster, "ledger") / "table").read_text() == "cccc"


def test_pause_that_reaches_its_limit_fails_the_volume(cluster):
    n1, n2 = cluster.hosts
    large = start_busy_task(cluster, n2)
    configure(n1, quick_repository(n1), "--max-pause=10ms")
    eventually("the problem", lambda: "backup_too_slow" in problem_codes(n1), True)
    new_volume(cluster, n2, "idle")
    report = back_up(n1, "partial")
    assert report["volumes"] == ["idle"]
    assert "ledger" in str(report["failures"])
    expect_growth(large)


@pytest.mark.parametrize("client", [0, 1], ids=["other_node", "same_node"])
def test_pause_ends_although_the_agent_is_killed(cluster, client):
    n2, client = cluster.hosts[1], cluster.hosts[client]
    configure(client, quick_repository(client), "--max-pause=3s")
    check = ["--health-cmd=true", "--health-interval=200ms", "--health-timeout=2s"]
    large = start_busy_task(cluster, n2, *check, "--health-retries=1")
    [task] = n2.processes("sleep", "2d")
    agent = os.open(n2.path(f"/proc/{n2.json('status')['pid']}"), os.O_RDONLY)

    with ThreadPoolExecutor(1) as pool:
        backup = pool.submit(client.cli, "backup", "run", check=False)
        wait_until("the pause", lambda: is_frozen(n2.path(f"/proc/{task}")), interval=0.002)
        signal.pidfd_send_signal(agent, signal.SIGKILL)
        os.close(agent)
        expect_growth(large)
        cluster.recover()
        assert backup.result().returncode != 0
    expect_warning(cluster, shown=True)

    os.truncate(large, 0)
    back_up(client)
    assert n2.processes("sleep", "2d") == [task]


def test_paused_task_stays_paused(cluster, repository):
    n1 = cluster.first
    new_volume(cluster, n1)
    start_db(cluster, n1)
    [task] = wait_until("the task", lambda: n1.processes("sleep", "1d"))
    n1.cli("pause", "db")
    back_up(n1)
    assert is_frozen(n1.path(f"/proc/{task}"))
    n1.cli("unpause", "db")
    expect_rows(cluster)


def test_commands_run_once_in_their_tasks_before_the_capture(cluster, repository):
    n1, n2 = cluster.hosts
    new_volume(cluster, n2)
    command = "sleep 0.5; echo $SOURCE >>/data/dump"
    start_db(cluster, n2, "-e", "SOURCE=flag", "--backup-command", command)

    job = {"image": BUSYBOX, "replicas": 1, "command": daemon(), "volume": ["ledger:/data"]}
    job["backup_command"] = "echo file >>/data/dump"
    lines = [f"{key} = {json.dumps(value)}" for key, value in job.items()]
    project = new_project(cluster, "app")
    project.write({"jobs.toml": "\n".join(["[filed]", *lines])})
    project.cli("deploy", "jobs.toml")
    expect_running(cluster, "filed", n2)

    extension = {"x-starling": {"backup_command": "echo compose >>/data/dump"}}
    composed = service(volumes=["ledger:/data"], **extension)
    project.define({"db": composed}, volumes={"ledger": {"external": True}})
    project.up()

    back_up(n1)
    dump = restore_copy(cluster, "ledger") / "dump"
    assert sorted(dump.read_text().split()) == ["compose", "file", "flag"]


def test_long_backup_shows_progress(cluster, repository):
    n1, n2 = cluster.hosts
    (new_volume(cluster, n2) / "large").write_bytes(os.urandom(24 * MIB))
    n1.limit_download("16mbit")
    log = cluster.scratch / "progress"
    log.write_text("")
    received = n1.received_bytes()
    command = [*n1.prefix, "sh", "-c", f'"$0" backup run 2>{log}', n1.binary]
    with ThreadPoolExecutor(1) as pool:
        backup = pool.submit(run, *command, env=n1.env)
        wait_until("progress", lambda: len(set(log.read_text().splitlines())) > 1)
        assert n1.received_bytes() - received < 24 * MIB
        backup.result()
