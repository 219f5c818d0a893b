"""A task that exhausts memory or process ids is killed, and its node and neighbours survive."""

from dataclasses import replace
from pathlib import Path

import pytest

from ..cluster import ALL_CLIENTS
from ..common import run, wait_until
from ..common.hosts import Host
from ..kubernetes.kubectl import HOSTNAME, pod
from ..operations.steps import api, on, wait_for_problem
from ..volumes.steps import BUSYBOX
from .programs import flood_processes, hold_memory, leak_memory
from .steps import (
    MEMORY_MIB,
    PIDS,
    SERVICE,
    SmallHost,
    needs_limits,
    placing_on,
    submit,
    wait_for_condition,
    wait_for_memory,
)

pytestmark = [needs_limits, pytest.mark.breadth]

LEAK = leak_memory(16, up_to_mib=MEMORY_MIB)
FAST_LEAK = hold_memory(MEMORY_MIB)


@pytest.fixture
def cluster_setup():
    return replace(ALL_CLIENTS, hosts=(SmallHost, Host), default_delays=True)


@pytest.fixture
def host(cluster):
    """The small host. Its largest task is within its reservation, and must survive the test."""
    small, observer = cluster.hosts
    submit(small, "db", hold_memory(240), SERVICE, *on(small), "--memory=280m")
    wait_for_memory(small, "db")

    def survivors():
        [task] = small.listed("tasks", job="db")
        return small.read("status")["pid"], task["state"], task["since"], task["restarts"]

    before = survivors()
    yield small
    assert survivors() == before
    assert '"node-lost"' not in api(observer, "GET /v1/events").expect("events", 200).text


def first_end(host, job):
    """Wait until a service's task is restarted, and return the cause."""

    def last_end():
        return next((task.get("last_end") for task in host.listed("tasks", job=job)), None)

    return wait_until(f"{job} to be killed", last_end)


def test_leak_is_evicted(cluster, host):
    observer = cluster.hosts[1]
    submit(host, "leak", LEAK, SERVICE, *on(host))
    end = first_end(observer, "leak")
    assert (end["exit_code"], end["cause"]["kind"]) == (137, "out-of-memory")
    assert end["detail"].startswith("evicted")
    assert "evicted" in observer.cli("why", "leak").stdout
    wait_for_condition(observer, host, "memory-pressure")
    wait_for_problem(observer, "memory_pressure", host.name)


def test_fast_leak_is_killed(host):
    """The kernel may act before the agent does, and must choose the same task."""
    submit(host, "leak", FAST_LEAK, SERVICE, *on(host))
    end = first_end(host, "leak")
    assert (end["exit_code"], end["cause"]["kind"]) == (137, "out-of-memory")
    wait_for_condition(host, host, "memory-pressure")


def test_docker_reports_the_eviction(cluster, host):
    docker = cluster.docker(host)
    with placing_on(cluster, host):
        assert docker.exit_code("run", "--name=leak", BUSYBOX, "sh", "-c", LEAK) == 137
    state = docker.inspect("container", "leak")["State"]
    assert (state["OOMKilled"], state["ExitCode"]) == (True, 137)
    # The client rounds this time down to a second, so it must be in the future.
    flags = ("--since=0", "--until=-2s", "--filter=container=leak", "--format={{.Action}}")
    assert docker.cli("events", *flags).stdout.split()[-2:] == ["oom", "die"]
    wait_for_condition(host, host, "memory-pressure")
    assert docker.inspect("node", host.name)["Status"]["Message"] == "memory-pressure"


def test_kubectl_reports_the_eviction(cluster, host):
    kubectl = cluster.kubectl(host)
    kubectl.apply(pod("leak", LEAK, nodeSelector={HOSTNAME: host.name}))
    kubectl.wait_for_phase("leak", "Failed")
    [container] = kubectl.get("pod/leak")["status"]["containerStatuses"]
    end = container["state"]["terminated"]
    assert (end["reason"], end["exitCode"]) == ("OOMKilled", 137)


def test_process_flood_is_evicted(cluster):
    small, observer = cluster.hosts
    submit(small, "workers", flood_processes(20), SERVICE, *on(small))
    submit(small, "flood", flood_processes(PIDS), *on(small))
    assert observer.cli("wait", "--timeout=40s", "flood", check=False).returncode == 137
    [task] = observer.items("ps", "-a", "flood")
    assert task["detail"].startswith("evicted")
    assert task["cause"]["kind"] != "out-of-memory"
    wait_for_condition(observer, small, "pid-pressure")
    wait_for_problem(observer, "pid_pressure", small.name)
    [task] = small.items("ps", "workers")
    assert (task["state"], task["restarts"]) == ("running", 0)
    small.cli("exec", "workers", "true")


@pytest.mark.destroys_cluster
def test_reserved_memory_sets_the_limit_of_all_tasks(cluster):
    host = cluster.first
    submit(host, "app", hold_memory(1), SERVICE, *on(host))
    wait_for_memory(host, "app")
    pid = run(*host.prefix, "pgrep", "-x", "awk").stdout.strip()
    process = host.path(Path("/proc", pid))
    assert int((process / "oom_score_adj").read_text()) > 0
    groups = dict(line.split(":")[1:] for line in (process / "cgroup").read_text().splitlines())

    def limit_mib():
        own = Path(f"/sys/fs/cgroup/memory{groups['memory']}")
        files = (group / "memory.limit_in_bytes" for group in own.parents)
        return min(int(file.read_text()) for file in files if file.exists()) >> 20

    assert limit_mib() == MEMORY_MIB - 64 - MEMORY_MIB // 16
    assert host.cli("up", "--reserved-memory=200", check=False).returncode == 2
    for mib in (200, 0):
        host.cli("down")
        host.cli("up", f"--reserved-memory={mib << 20}")
        wait_until(f"{mib} MiB to be kept", lambda mib=mib: limit_mib() == MEMORY_MIB - mib, 20)
