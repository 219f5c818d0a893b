"""A node writes nothing while nothing changes, and its log has a bound."""

import json
import os
from pathlib import Path

import pytest

from ..cluster import Setup, load_busybox
from ..common import run, wait_until
from ..common.hosts import Host

SETUP = Setup(hosts=[Host], prepare=load_busybox)
# The check counts its runs in memory.
CHECK = ["--health-cmd=echo >>/dev/shm/checks", "--health-interval=200ms"]


@pytest.fixture
def cluster_setup():
    return SETUP


def written_sectors(host):
    run("sync", "-f", host.mounted_disk())
    device = host.mounted_disk().stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(stat.read_text().split()[6])


def test_passing_checks_and_a_pending_replica_write_nothing(cluster):
    host = cluster.first
    two = ["--replicas=2", "--replicas-max-per-node=1", "--stop-signal=KILL"]
    host.cli("run", "-d", "--name=web", *two, *CHECK, "busybox", "sleep", "999", check=False)

    def auctions():
        events = [json.loads(line) for line in host.cli("events", "--json").stdout.splitlines()]
        return max(event.get("repeats", 0) for event in events)

    def writes_nothing():
        before, repeats = written_sectors(host), auctions()
        checks = counter.stat().st_size
        wait_until("checks", lambda: counter.stat().st_size > checks + 5)
        wait_until("an auction", lambda: auctions() > repeats)
        return written_sectors(host) == before

    [pid] = wait_until("the task", lambda: host.processes("sleep", "999"))
    counter = host.path(Path(f"/proc/{pid}/root/dev/shm/checks"))
    wait_until("a check", counter.exists)
    wait_until("the writes of the start to end", writes_nothing, 120)


def test_the_log_is_rotated(cluster):
    host = cluster.first
    log = host.path(host.data / "agent.log")
    for name in ("first", "second"):
        with log.open("a") as file:
            file.write("-" * (4 << 20))
        host.cli("config", "create", name, "-", stdin="value")
        wait_until("a new log", lambda name=name: name in log.read_text()[: 1 << 20])
    assert sorted(path.name for path in log.parent.glob("agent.log*")) == [log.name, "agent.log.1"]
