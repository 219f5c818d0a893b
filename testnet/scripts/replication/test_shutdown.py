"""Planned shutdowns of a whole site let the service close, and lose no write."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import run, wait_until
from ..common.hosts import power_off_together
from ..volumes.steps import record, start_service
from .steps import Service, Volume

# Like a database, it needs time and a sync to stop. Its last write is not synced.
ON_STOP = f"sleep 4; {record('state', 'synced')}; echo cached >>/data/state"


def start(cluster):
    roles = Volume(cluster).create(cluster.first)
    service = Service()
    start_service(cluster, service.name, "-v", "data:/data", "--stop-timeout=60", on_stop=ON_STOP)
    service.expect_on(roles.primary)
    return roles, service


def down(host):
    host.cli("down", "--stop-tasks")


def test_all_at_once_and_the_primary_does_not_return(cluster):
    roles, service = start(cluster)
    with ThreadPoolExecutor() as pool:
        list(pool.map(down, cluster.hosts))
    power_off_together(cluster.hosts)
    roles.replica.boot()
    roles.spare.boot()
    service.expect_on(roles.replica)
    assert service.shell(roles.replica, "cat /data/state").split()[:2] == ["synced", "cached"]


def test_primary_last_and_the_replica_does_not_return(cluster):
    roles, service = start(cluster)
    task = service.task(roles.primary)
    for host in (roles.spare, roles.replica):
        down(host)
        host.power_off()
    service.commit(roles.primary)
    assert service.task(roles.primary) == task
    down(roles.primary)
    roles.primary.power_off()
    roles.primary.boot()
    roles.spare.boot()
    service.expect_on(roles.primary)
    assert service.shell(roles.primary, "cat /data/state").split()[:2] == ["synced", "cached"]


@pytest.mark.destroys_cluster
def test_down_succeeds_only_once_the_host_can_be_turned_off(cluster):
    """The primary's agent is killed while its task ignores the stop signal."""
    roles = Volume(cluster).create(cluster.first)
    # Only the first stop takes long, because the service may run again before the cleanup.
    service, stubborn = Service(), "test -e /data/stopping || { touch /data/stopping; sleep 1d; }"
    start_service(cluster, service.name, "-v", "data:/data", "--stop-timeout=600", on_stop=stubborn)
    service.expect_on(roles.primary)
    pid, files = roles.primary.read("status")["pid"], Volume(cluster).files(roles.primary)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(roles.primary.cli, "down", "--stop-tasks", check=False)
        wait_until("the stop signal", (files / "stopping").exists)
        waiting = pool.submit(down, roles.replica)
        wait_until("the replica's agent to close its socket", lambda: not roles.replica.is_up())
        assert roles.replica.cli("down", "--stop-tasks", check=False).returncode != 0
        assert not waiting.done()
        run(*roles.primary.prefix, "kill", "-KILL", str(pid))
        assert first.result().returncode != 0
        waiting.result()
    down(roles.replica)
    run(*roles.primary.prefix, "pkill", "-KILL", "--full", "--exact", "sleep 1d")
    roles.primary.up()
