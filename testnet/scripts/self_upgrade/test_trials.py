"""A trial that fails returns its node to the confirmed binary."""

import pytest

from ..common import run
from ..operations.steps import on, wait_for_no_problem, wait_for_problem
from ..volumes.steps import BUSYBOX, RUN, expect_error
from .steps import (
    TIMEOUT,
    UPGRADE,
    eventually,
    expect_build,
    expect_working,
    idle_pids,
    progress,
    start_idle,
    upgrade,
    wait_for_state,
    wait_for_trial,
)

pytestmark = [pytest.mark.fresh_cluster, pytest.mark.on_request("trials")]


def expect_rollback(cluster, releases, tasks):
    wait_for_state(cluster.hosts, "failed")
    wait_for_problem(cluster.hosts[2], "upgrade_failed", cluster.first.name, TIMEOUT)
    expect_build(cluster.hosts, releases.old)
    expect_working(cluster)
    assert [progress(host)["step"] for host in cluster.hosts] == ["failed", "staged", "staged"]
    assert idle_pids(cluster) == tasks


def health(host, job):
    return [(task.get("health") or {}).get("state") for task in host.items("ps", job)]


@pytest.mark.parametrize("agent", ["exec sleep 3d", "exit 0"], ids=["hang", "exit"])
def test_no_answer(cluster, releases, agent):
    n1, tasks = cluster.first, start_idle(cluster)
    expect_error(n1, "upgrade_failed", *UPGRADE, releases.script(agent))
    expect_rollback(cluster, releases, tasks)
    assert n1.processes("sleep", "3d") == []
    assert upgrade(n1, "--undo")["state"] == "complete"
    wait_for_no_problem(n1, n1.name)


def test_no_container_starts(cluster, releases):
    n1, tasks = cluster.first, start_idle(cluster, "--exec")
    expect_error(n1, "upgrade_failed", *UPGRADE, releases.without_containers())
    expect_rollback(cluster, releases, tasks)


def test_task_becomes_unhealthy(cluster, releases):
    n1, tasks = cluster.first, start_idle(cluster)
    check = ["--health-cmd=test ! -e /data/ill", "--health-interval=200ms", "--health-retries=1"]
    flags = ["-d", "--name=web", "--replicas=1", "--init", "-v", "web:/data", *on(n1), *check]
    n1.cli(*RUN, *flags, BUSYBOX, "sleep", "4d")
    eventually("its health", lambda: health(n1, "web"), ["healthy"])
    n1.cli("upgrade", "--detach", "--trial=30s", releases.good)
    wait_for_trial(n1, releases.new)
    n1.cli("exec", "web", "touch", "/data/ill")
    expect_rollback(cluster, releases, tasks)


def test_no_peers(cluster, releases):
    tasks = start_idle(cluster, "--exec")
    # A binary outside DATA/releases would count as installed by hand.
    agent = f"""cp {releases.program(releases.new)} "$0.real"
        exec unshare --net sh -c 'ip link set lo up; exec "$@"' sh "$0.real" "$@" """
    upgrade(cluster.hosts[1], "--detach", releases.script(agent, releases.new))
    wait_for_trial(cluster.first, releases.new)
    assert "peers" in cluster.first.read("upgrade/health")["failing"]
    expect_rollback(cluster, releases, tasks)


def test_killed_guard(cluster, releases):
    n1, tasks = cluster.first, start_idle(cluster)
    n1.cli("upgrade", "--detach", "--trial=10m", releases.good)
    run(*n1.prefix, "kill", "-KILL", wait_for_trial(n1, releases.new))
    expect_rollback(cluster, releases, tasks)

    assert upgrade(n1, releases.good)["state"] == "complete"
    expect_build(cluster.hosts, releases.new)
    wait_for_no_problem(n1, n1.name)
    assert idle_pids(cluster) == tasks
