"""Planned shutdowns of a whole site let the service close, and lose no write."""

from concurrent.futures import ThreadPoolExecutor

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


def test_primary_last(cluster):
    roles, service = start(cluster)
    task = service.task(roles.primary)
    for host in (roles.spare, roles.replica):
        down(host)
        host.power_off()
    service.commit(roles.primary)
    assert service.task(roles.primary) == task
    down(roles.primary)
    roles.primary.power_off()
    cluster.recover()
    primary = Volume(cluster).wait_healthy().primary
    service.expect_on(primary)
    assert service.shell(primary, "cat /data/state").split()[:2] == ["synced", "cached"]
