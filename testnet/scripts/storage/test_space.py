"""A project's volume can use what the disks have free, and takes only what its data needs."""

import errno
import os

import pytest

from ..common import run, wait_until
from ..hardware import disk_filled
from .steps import (
    DISK_BYTES,
    GIB,
    MIB,
    App,
    allocated_bytes,
    available,
    capacity,
    free_bytes,
    wait_for_free_space,
)

# More than a node holds back, so that the writes reach the end of the disk.
OVERFLOW_MIB = 600


def _expect_unharmed(app, roles, task):
    """The task has kept running, and both copies have all that it wrote."""
    assert app.volume.wait_healthy() == roles
    assert app.task(roles.primary) == task
    roles.primary.cli("volume", "verify", app.volume.name)
    app.shell(roles.primary, "cat /data/* >/dev/null")


def _wait_for_space(app, host, wanted=GIB):
    wait_until("space in the volume", lambda: available(app, host) > wanted)
    app.expect_on(host)


def test_large_files_fit_at_once_and_deleted_ones_return_their_space(cluster):
    app, empty = App(cluster, "large"), [free_bytes(host) for host in cluster.hosts]
    roles = app.deploy()
    home, holders = cluster.first, [roles.primary, roles.replica]
    task, idle = app.task(home), [free_bytes(host) for host in holders]
    assert roles.primary == home
    assert app.volume.view()["replication"]["elastic"]
    assert 64 * MIB <= app.size() <= 256 * MIB
    assert max(empty) - min(idle) < 320 * MIB
    assert 0.9 * DISK_BYTES < capacity(app, home) <= DISK_BYTES
    assert min(idle) - 512 * MIB < available(app, home) <= min(idle)

    app.shell(home, "fallocate -l 1500M /data/reserved")
    app.shell(home, "dd if=/dev/urandom of=/data/written bs=1M count=200 conv=fsync")
    wait_until("the new size", lambda: app.size() >= 1700 * MIB)
    for host, free in zip(holders, idle, strict=True):
        wait_until("the reservation", lambda h=host, f=free: free_bytes(h) < f - 1600 * MIB)
    _expect_unharmed(app, roles, task)

    app.shell(home, "dd if=/dev/zero of=/data/reserved bs=1M count=200 conv=notrunc,fsync")
    app.shell(home, "rm /data/reserved /data/written")
    wait_for_free_space(holders, idle)
    wait_until("the old size", lambda: app.size() <= 256 * MIB)


def test_projects_that_fill_the_disks_get_enospc(cluster):
    """Two projects on three hosts have a copy on the same disk."""
    filling, other = App(cluster, "filling"), App(cluster, "other")
    roles = {app: app.deploy() for app in (filling, other)}
    hosts = {app: roles[app].primary for app in roles}
    tasks = {app: app.task(hosts[app]) for app in roles}
    reserved = available(filling, hosts[filling]) - 200 * MIB
    filling.shell(hosts[filling], f"fallocate -l {reserved} /data/reserved")
    for app in roles:
        app.overflow(hosts[app], OVERFLOW_MIB)

    # The reservation holds although the disks are full.
    fill = "dd if=/dev/urandom of=/data/reserved bs=1M count=200 conv=notrunc,fsync"
    filling.shell(hosts[filling], fill)
    filling.shell(hosts[filling], "rm /data/reserved; sync -f /data")
    for app in roles:
        _wait_for_space(app, hosts[app])
        _expect_unharmed(app, roles[app], tasks[app])


@pytest.mark.parametrize("role", ["primary", "replica"])
def test_a_foreign_file_that_fills_a_disk_causes_enospc(cluster, role):
    app = App(cluster, f"beside-{role}")
    roles = app.deploy()
    task = app.task(roles.primary)
    with disk_filled(getattr(roles, role)):
        app.overflow(roles.primary, OVERFLOW_MIB)
        assert app.volume.view(roles.primary)["replication"]["healthy"]
    _wait_for_space(app, roles.primary)
    _expect_unharmed(app, roles, task)


@pytest.mark.breadth
def test_space_returns_while_a_task_retries_and_is_usable_without_the_agent(cluster):
    app = App(cluster, "retrying")
    primary = app.deploy().primary
    app.shell(primary, "touch /data/zeros")
    (zeros,), space = app.volume.files(primary).rglob("zeros"), available(app, primary)
    primary.cli("down")
    written = run("dd", "if=/dev/zero", f"of={zeros}", "bs=1M", "conv=fsync", check=False)
    assert os.strerror(errno.ENOSPC) in written.stderr
    assert zeros.stat().st_size > 0.8 * space
    primary.up()
    app.expect_on(primary)
    retry = "until dd if=/dev/urandom of=/data/next bs=1M count=300 2>/dev/null; do :; done"
    app.shell(primary, f"({retry}) & sleep 1; rm /data/zeros; wait")
    _wait_for_space(app, primary)


@pytest.mark.breadth
def test_a_conversion_keeps_sparse_files_sparse(cluster):
    app, home = App(cluster, "sparse"), cluster.first
    app.up()
    app.shell(home, "cd /data; echo first >map; truncate -s 700M map; echo last >>map")
    roles = app.deploy()
    ends = "cd /data; head -c 6 map; tail -c 5 map; stat -c '%s %b' map"
    first, last, length, sectors = app.shell(roles.primary, ends).split()
    assert (first, last, int(length)) == ("first", "last", 700 * MIB + 5)
    assert int(sectors) * 512 < MIB
    assert app.size() <= 256 * MIB
    for host in (roles.primary, roles.replica):
        assert allocated_bytes(host, app.volume.image(host)) < 256 * MIB
