"""Three hosts lose a node, an agent or a mirror."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from ..common import run, wait_until
from ..common.hosts import partitioned, power_off_together, wait_for_members
from ..common.images import busybox_layer
from ..hardware import disk_filled
from ..operations.steps import kill_agent
from ..volumes.steps import (
    BUSYBOX,
    eventually,
    expect_error,
    expect_running,
    expect_waiting,
    record,
    start_service,
)
from .faults import PROMOTION_DELAY
from .steps import (
    MIB,
    QUICK_REBUILD,
    TIMEOUT,
    Service,
    Ticker,
    Volume,
    mirror_pids,
    rescued,
    serve,
    signal_mirror,
)


def test_failover_is_reported_only_once_the_replica_has_the_image(cluster):
    """Each job has its own volume and image, and is named after its state."""
    primary, jobs = cluster.first, ["running", "stopped", "updating"]
    volumes = [Volume(cluster, job) for job in jobs]
    replicas = [volume.create(primary).replica for volume in volumes]
    services = [Service(job) for job in jobs]

    def reports():
        listings = [cluster.volumes(host) for host in cluster.hosts]
        views = [listing[job]["replication"] for listing in listings for job in jobs]
        return {(it["healthy"], it["automatic_failover"], len(it["problems"])) for it in views}

    with ExitStack() as low_on_space:
        # A node with under 5% of its disk free does not fetch images in advance.
        for host in cluster.hosts[1:]:
            low_on_space.enter_context(disk_filled(host, free=170 * MIB))
        for job, service in zip(jobs, services, strict=True):
            primary.cli("image", "import", busybox_layer(f"touch {job}"), f"{job}:1")
            start_service(cluster, job, "-v", f"{job}:/data", image=f"{job}:1")
            service.expect_on(primary)
        primary.cli("stop", "stopped")
        primary.cli("scale", "updating=2")
        eventually("two tasks", lambda: len(primary.running_on("updating")), 2)
        primary.cli("update", "updating", "--image", BUSYBOX, "--canary", "1")
        eventually("the reports", reports, {(True, False, 1)})
    eventually("the reports", reports, {(True, True, 0)})

    primary.power_off()
    for job, volume, replica, service in zip(jobs, volumes, replicas, services, strict=True):
        volume.wait_state(replica, "primary")
        if job == "stopped":
            replica.cli("start", job)
        nodes = [replica.name] * (2 if job == "updating" else 1)
        eventually(f"the tasks of {job}", partial(replica.running_on, job), nodes)
        assert replica.cli("exec", f"{job}.1", "cat", "/data/rows").stdout.split() == service.rows


def test_isolated_primary_resumes_without_a_successor_and_is_fenced_with_one(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary, on_start=Ticker.SCRIPT)
    task, ticker = service.task(roles.primary), Ticker(roles.primary)
    with partitioned(roles.replica), partitioned(roles.primary):
        time.sleep(PROMOTION_DELAY + 2)
        progress = ticker.ticks(), ticker.writes()
        time.sleep(3)
        assert (ticker.ticks(), ticker.writes()) == progress
    ticker.wait_for_write()
    volume.wait_healthy(roles.primary)
    service.expect_on(roles.primary)
    assert service.task(roles.primary) == task

    wait_for_members(cluster.hosts)
    volume.wait_healthy(roles.primary)
    with ThreadPoolExecutor() as pool, partitioned(roles.primary):
        writes = ticker.writes()
        command = ["exec", "db", "sh", "-ec", record("rows")]
        write = pool.submit(roles.primary.cli, *command, check=False)
        volume.wait_state(roles.replica, "primary")
        ticks = ticker.ticks()
        service.expect_on(roles.replica)
        time.sleep(1)
        assert ticker.ticks() == ticks
        # The task may not yet have counted a write that completed just before the partition.
        assert ticker.writes() <= writes + 1
    assert write.result().returncode != 0
    ticker.wait_for_exit()
    service.expect_on(volume.wait_healthy().primary)


def test_volume_without_agents_is_served_until_its_task_has_ended(cluster):
    n1, n2, n3 = cluster.hosts
    ended, busy = Volume(cluster, "ended"), Volume(cluster, "busy")
    successor = ended.create(n1).replica
    busy.create_on(n2, n3)
    moving, staying = serve(ended, n1, name="moving"), serve(busy, n2, name="staying")
    loop = f"while sleep 0.5; do {record('ticks')}; done"
    start_service(cluster, "clock", "-v", "busy:/data", on_start=loop)
    (ticks, *_) = wait_until("the first tick", lambda: n2.find("ticks"))
    before = staying.task(n2), mirror_pids(n2), mirror_pids(n3)

    # The daemon of n1 hands over after a minute. The other agents restart in that time.
    kill_agent(n1)
    run(*n1.prefix, "kill", *n1.processes("sleep", "1d"))
    for host in (n2, n3):
        host.cli("down")
    # Long enough for the lease to expire, if renewing it took an agent.
    time.sleep(PROMOTION_DELAY + 2)
    count = len(ticks.read_text().split())
    wait_until("synced writes", lambda: len(ticks.read_text().split()) > count + 2)
    for host in (n2, n3):
        host.up()
    n2.cli("rm", "clock")

    ended.wait_state(successor, "primary")
    moving.expect_on(successor)
    n1.up()
    ended.wait_healthy(successor)
    busy.wait_healthy(n2)

    # An agent that sees both holders as dead must leave their volume alone.
    for host in (n2, n3):
        host.cli("down")
    time.sleep(PROMOTION_DELAY + 2)
    cluster.recover()
    busy.wait_healthy(n2)
    staying.expect_on(n2)
    assert (staying.task(n2), mirror_pids(n2), mirror_pids(n3)) == before


def test_lost_copy_is_rebuilt(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    assert volume.view()["replication"]["rebuild_after_s"] == 300
    roles.primary.cli("volume", "update", volume.name, QUICK_REBUILD)
    assert volume.view()["replication"]["rebuild_after_s"] == 10
    service = serve(volume, roles.primary)
    task = service.task(roles.primary)
    roles.replica.power_off()
    service.commit(roles.primary)
    assert volume.wait_healthy(roles.primary).replica == roles.spare
    assert service.task(roles.primary) == task

    roles.replica.boot()
    assert volume.wait_healthy(roles.primary).replica == roles.spare
    eventually("the surplus image to be deleted", lambda: roles.replica.find("image"), [])
    roles.primary.power_off()
    service.expect_on(roles.spare)


def test_power_cut_moves_each_job_to_a_node_that_can_run_it(cluster):
    with (
        _three_copies_keep_min_copies(cluster),
        _replica_without_capacity_hands_over(cluster),
        _two_volumes_stay_together(cluster),
    ):
        cluster.first.power_off()


@contextmanager
def _three_copies_keep_min_copies(cluster):
    volume = Volume(cluster, "triple")
    roles = volume.create(cluster.first, "--min-copies", "2", copies=3)
    service = serve(volume, roles.primary, name="triple")
    yield

    def promoted():
        return [host for host in roles.replicas if volume.states(host)[host.name] == "primary"]

    (primary,) = wait_until("a promotion", promoted, TIMEOUT)
    service.expect_on(primary)


@contextmanager
def _two_volumes_stay_together(cluster):
    n1, n2, n3 = cluster.hosts
    data, wal = Volume(cluster), Volume(cluster, "wal")
    data.create_on(n1, n2, QUICK_REBUILD)
    wal.create_on(n1, n3, QUICK_REBUILD)
    service = serve(data, n1, "-v", "wal:/wal")
    service.shell(n1, "echo kept >/wal/file; sync /wal/file /wal")
    data.wait_healthy()
    wal.wait_healthy()
    yield
    (host,) = wait_until(
        "the task to move",
        lambda: [host for host in (n2, n3) if host.name in host.running_on("db")],
        TIMEOUT,
    )
    service.expect_on(host)
    assert service.shell(host, "cat /wal/file") == "kept\n"


@contextmanager
def _replica_without_capacity_hands_over(cluster):
    volume = Volume(cluster, "large")
    roles = volume.create(cluster.first, QUICK_REBUILD)
    service = serve(volume, roles.primary, "--cpus=4", name="large")
    crowded = f"--constraint=node.hostname=={roles.replica.name}"
    start_service(cluster, "other", "--cpus=5", crowded)
    expect_running(cluster, "other", roles.replica)
    yield
    service.expect_on(roles.spare)


def test_blackout_leaves_readable_images_and_a_damaged_primary_overwrites_none(cluster):
    primary = cluster.first
    volumes = truncated, zeroed = Volume(cluster, "truncated"), Volume(cluster, "zeroed")
    roles = [volume.create(primary) for volume in volumes]
    services = [serve(volume, primary, name=volume.name) for volume in volumes]
    images = {host: truncated.image(host) for host in (primary, roles[0].replica)}
    zeroed_image = zeroed.image(primary)
    power_off_together(cluster.hosts)
    for host, image in images.items():
        host.power_on()
        with rescued(host, image) as files:
            assert (files / "rows").read_text().split() == services[0].rows

    os.truncate(primary.path(images[primary]), MIB)
    with primary.path(zeroed_image).open("r+b") as file:
        file.write(bytes(MIB))
    cluster.recover()
    for volume, before, service in zip(volumes, roles, services, strict=True):
        service.expect_on(before.replica)
        volume.wait_healthy(before.replica)
        before.spare.cli("volume", "verify", volume.name)


def test_warning_for_a_job_that_waits_for_its_node(cluster):
    volume = Volume(cluster)
    serve(volume, volume.create(cluster.first).primary, "--on-loss=wait")
    eventually("a problem", lambda: "db" in str(volume.view()["replication"]["problems"]), True)
    assert not volume.view()["replication"]["automatic_failover"]


def test_killed_mirror(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    task = service.task(roles.primary)
    signal_mirror(roles.replica, "KILL")
    service.commit(roles.primary)
    volume.wait_healthy(roles.primary)
    assert service.task(roles.primary) == task

    signal_mirror(roles.primary, "KILL")
    wait_until("the task to restart", lambda: service.task(roles.primary) != task, TIMEOUT)
    service.expect_on(volume.wait_healthy().primary)
    roles.spare.cli("volume", "verify", "data")


def _serve_two_volumes(cluster, *flags):
    """Both are on n3. The replica of `orders` is on n1, and that of `data` on n2."""
    n1, n2, n3 = cluster.hosts
    orders, data = Volume(cluster, "orders"), Volume(cluster)
    orders.create_on(n3, n1)
    data.create_on(n3, n2)
    return orders, serve(orders, n3, name="shop"), serve(data, n3, *flags)


def _lose_last_in_sync_copy(cluster, db):
    _, n2, n3 = cluster.hosts
    with partitioned(n2):
        db.commit(n3)
        n3.power_off()


def _expect_db_to_wait(cluster):
    deadline = time.monotonic() + PROMOTION_DELAY + 5
    while time.monotonic() < deadline:
        for host in cluster.powered:
            assert host.name not in host.running_on("db")
        time.sleep(1)
    expect_waiting(cluster, "db", "data")


def test_in_sync_replica_takes_over_and_stale_one_waits_for_the_primary(cluster):
    n1, n2, n3 = cluster.hosts
    orders, shop, db = _serve_two_volumes(cluster, "--on-loss", "replace")

    def warns():
        return orders.name in str(n2.read("status").get("warnings"))

    assert not warns()
    _lose_last_in_sync_copy(cluster, db)
    _expect_db_to_wait(cluster)
    expect_error(n2, "needs_force", "volume", "promote", "data")
    shop.expect_on(n1)
    eventually("a warning", warns, True)

    n3.boot()
    db.expect_on(n3)
    orders.wait_healthy(n1)
    shop.expect_on(n1)
    n2.cli("volume", "verify", orders.name)
    eventually("the warning to end", warns, False)


@pytest.mark.destroys_cluster
def test_node_rm_rebuilds_a_lost_copy_and_promotes_no_stale_one(cluster):
    n1, n2, n3 = cluster.hosts
    orders, shop, db = _serve_two_volumes(cluster)
    _lose_last_in_sync_copy(cluster, db)
    _expect_db_to_wait(cluster)
    shop.expect_on(n1)

    n1.cli("node", "rm", "--force", n3.name)
    _expect_db_to_wait(cluster)
    orders.wait_healthy(n1)
    shop.expect_on(n1)
    promote = ["volume", "promote", "data", "--node", n2.name]
    expect_error(n1, "needs_force", *promote)
    n1.cli(*promote, "--force")
    db.rows.pop()
    db.expect_on(n2)
