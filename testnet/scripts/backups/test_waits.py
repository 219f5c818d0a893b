"""Scenarios that wait for minutes: for a schedule, a time limit or restic's retries.

They run at the same time, each in a thread and on a cluster of its own.
"""

import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from ..cluster import load_busybox, start_cluster
from ..common import run, wait_until
from ..common.hosts import Host, power_off_together
from ..compose.steps import cut_power
from .damage import expect_damage_to_stop_restores
from .machines import restic_deadlocked, spare_cluster
from .repositories import initialized, quick_repository, s3_repository
from .steps import (
    SETUP,
    TIMEOUT,
    back_up,
    backup_ids,
    configure,
    expect_warning,
    new_volume,
    problem_codes,
    restore_copy,
    warns,
)

EVERY_MINUTE = "* * * * *"
OVERDUE_AFTER = timedelta(minutes=2)
# The scenarios use only its LAN and its scratch directory.
LAN = replace(SETUP, hosts=[Host], prepare=lambda _: None)


def wait_for_backups(host, count):
    wait_until(f"{count} backups", lambda: len(backup_ids(host)) >= count, TIMEOUT, interval=5)


def wait_for_same_schedule(cluster):
    """A restarted node is ready before it has caught up. Left alone, it would repeat a backup."""

    def agree():
        return len({host.json("backup", "status")["next"] for host in cluster.hosts}) == 1

    wait_until("the nodes to agree on the next backup", agree)


def schedule_runs_once_and_without_any_one_node(cluster):
    n1, n2 = cluster.hosts
    with s3_repository(cluster.scratch) as repository:
        configure(n1, initialized(repository), "--keep-last=10", schedule=EVERY_MINUTE)
        wait_for_backups(n1, 1)
        for lost, survivor in ((n1, n2), (n2, n1)):
            wait_for_same_schedule(cluster)
            cut_power(lost)
            wait_for_backups(survivor, len(backup_ids(survivor)) + 1)
            cluster.recover()
        backups = n1.items("backup", "ls")
        n1.cli("backup", "disable")
    assert {backup["state"] for backup in backups} == {"complete"}
    minutes = [backup["time"] // 60_000 for backup in backups]
    assert minutes == sorted(set(minutes))


def overdue_backup_warns_and_is_made_up(cluster):
    n1 = cluster.first
    repository = quick_repository(n1)
    configure(n1, repository)
    due = datetime.now(UTC) + timedelta(seconds=45)
    configure(n1, repository, schedule=f"{due.second} {due.minute} {due.hour} * * *")
    assert not warns(n1)
    power_off_together(cluster.hosts)
    time.sleep((due + OVERDUE_AFTER - datetime.now(UTC)).total_seconds())

    cluster.recover()
    expect_warning(cluster, shown=True)
    wait_for_backups(n1, 1)
    expect_warning(cluster, shown=False)


def schedule_warns_while_the_repositorys_node_is_down(cluster):
    n1, n2 = cluster.hosts
    configure(n1, quick_repository(n1), schedule=EVERY_MINUTE)
    cut_power(n1)
    wait_until("a warning", lambda: warns(n2), TIMEOUT, interval=2)
    cluster.recover()
    wait_for_backups(n2, 1)
    expect_warning(cluster, shown=False)


def schedule_finds_damage_without_a_backup(cluster):
    n1 = cluster.first
    repository = quick_repository(n1)
    configure(n1, repository)
    back_up(n1)
    repository.packs()[-1].unlink()
    configure(n1, repository, f"--verify-schedule={EVERY_MINUTE}")
    wait_until("the problem", lambda: "backup_damaged" in problem_codes(n1), 120)
    assert n1.json("backup", "status")["verified"]
    back_up(n1)
    n1.cli("backup", "verify")


def deadlocked_restic_is_killed_and_repeated(cluster):
    n1 = cluster.first
    repository = quick_repository(n1)
    configure(n1, repository)
    new_volume(cluster, n1)
    with restic_deadlocked(n1) as pid:
        report = back_up(n1)
    assert run(*n1.prefix, "test", "-e", f"/proc/{int(pid.read_text())}", check=False).returncode
    assert (restore_copy(cluster, "ledger", report["id"]) / "rows").read_text() == "old"


def lost_pack_is_found_and_not_restored(cluster):
    """restic 0.14 looks for the file for about 45 s in each restore."""
    repository = quick_repository(cluster.first)
    configure(cluster.first, repository)
    expect_damage_to_stop_restores(cluster, repository, os.unlink)


# Each scenario and its number of hosts. The longest starts first.
SCENARIOS = {
    overdue_backup_warns_and_is_made_up: 2,
    schedule_runs_once_and_without_any_one_node: 2,
    deadlocked_restic_is_killed_and_repeated: 1,
    schedule_warns_while_the_repositorys_node_is_down: 2,
    lost_pack_is_found_and_not_restored: 1,
    schedule_finds_damage_without_a_backup: 1,
}


@pytest.fixture(scope="module")
def started(request, starling):
    """Start the selected scenarios. Each maps to its cluster and its future."""
    tests = [item for item in request.session.items if item.path == request.path]
    numbers, started = itertools.count(2), {}
    with start_cluster(starling, LAN) as lan, ThreadPoolExecutor(len(tests)) as pool:
        for scenario in (test.callspec.params["scenario"] for test in tests):
            cluster = spare_cluster(lan, itertools.islice(numbers, SCENARIOS[scenario]))
            load_busybox(cluster)
            cluster.disable_delays()
            started[scenario] = cluster, pool.submit(scenario, cluster)
        yield started


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(started, scenario):
    cluster, future = started[scenario]
    if error := future.exception():
        error.add_note(cluster.describe())
        raise error
