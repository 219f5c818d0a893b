"""A node writes nothing while nothing changes, and its log has a bound."""

import json
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from ..cluster import Setup, load_busybox
from ..common import apt_install, run, wait_until
from ..common.hosts import Host

pytestmark = pytest.mark.breadth

SETUP = Setup(hosts=[Host], install=lambda: apt_install("strace"), prepare=load_busybox)
CRON_RUNS = 6
# It needs five. On a busy machine its start and its later events get flushes of their own.
FLUSHES_PER_RUN = 7
AUDIT_EVERY_S = 4
# The check counts its runs in memory.
CHECK = ["--health-cmd=echo >>/dev/shm/checks", "--health-interval=200ms"]


@pytest.fixture
def cluster_setup():
    return SETUP


def test_passing_checks_and_a_pending_replica_write_nothing(cluster):
    host = cluster.first
    two = ["--replicas=2", "--replicas-max-per-node=1", "--stop-signal=KILL"]
    host.cli("run", "-d", "--name=web", *two, *CHECK, "busybox", "sleep", "999", check=False)

    def auctions():
        events = [json.loads(line) for line in host.cli("events", "--json").stdout.splitlines()]
        return max(event.get("repeats", 0) for event in events)

    def writes_nothing():
        before, repeats = host.written_bytes(), auctions()
        checks = counter.stat().st_size
        wait_until("checks", lambda: counter.stat().st_size > checks + 5)
        wait_until("an auction", lambda: auctions() > repeats)
        return host.written_bytes() == before

    [pid] = wait_until("the task", lambda: host.processes("sleep", "999"))
    counter = host.path(Path(f"/proc/{pid}/root/dev/shm/checks"))
    wait_until("a check", counter.exists)
    wait_until("the writes of the start to end", writes_nothing, 120)


@contextmanager
def traced(cluster, calls):
    """Yield a list that has the agent's system calls of these kinds once the block ends."""
    host, output, lines = cluster.first, cluster.scratch / "calls", []
    pid = host.read("status")["pid"]
    strace = ["strace", f"--output={output}", "-fz", f"--trace={calls}", f"--attach={pid}"]
    with subprocess.Popen([*host.prefix, *strace], stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            yield lines
        finally:
            run(*host.prefix, "pkill", "-f", f"^strace --output={output}")
            tracer.communicate(timeout=60)
    lines.extend(line for line in output.read_text().splitlines() if " = " in line)


def test_flushes_of_a_cron_run(cluster):
    host, runs = cluster.first, cluster.scratch / "runs"
    runs.touch()
    runs.chmod(0o666)
    script = f"echo >>{runs}"
    host.cli("run", "--name=tick", "--cron=*/3 * * * * *", "--exec", "--", "sh", "-c", script)
    wait_until("a run", lambda: runs.stat().st_size)
    with traced(cluster, "fsync,fdatasync,syncfs") as flushes:
        first = runs.stat().st_size
        wait_until("more runs", lambda: runs.stat().st_size >= first + CRON_RUNS, interval=0.2)
    assert CRON_RUNS <= len(flushes) <= (CRON_RUNS + 1) * FLUSHES_PER_RUN, flushes


def test_unchanged_interfaces_are_not_listed(cluster):
    host = cluster.first
    host.cli("run", "-d", "--name=web", "--stop-signal=KILL", "busybox", "sleep", "999")
    wait_until("the task", lambda: host.processes("sleep", "999"))

    def listed(change=None):
        with traced(cluster, "sendto") as requests:
            if change:
                run(*host.prefix, "ip", *change)
            time.sleep(2 * AUDIT_EVERY_S)
        # The check of the firewall asks only for bridges.
        dumps = [line for line in requests if "DUMP" in line and "IFLA_LINKINFO" not in line]
        return {kind for kind in ("RTM_GETLINK", "RTM_GETADDR") if kind in "".join(dumps)}

    wait_until("the audits of the start to end", lambda: not listed())
    # All are listed every five minutes, which can fall into one of these.
    audits = (listed(["link", "add", name, "type", "bridge"]) for name in ("first", "second"))
    assert any(audit == {"RTM_GETADDR"} for audit in audits)


def test_the_log_is_rotated(cluster):
    host = cluster.first
    log = host.path(host.data / "agent.log")
    for name in ("first", "second"):
        with log.open("a") as file:
            file.write("-" * (4 << 20))
        host.cli("config", "create", name, "-", stdin="value")
        wait_until("a new log", lambda name=name: name in log.read_text()[: 1 << 20])
    assert sorted(path.name for path in log.parent.glob("agent.log*")) == [log.name, "agent.log.1"]
