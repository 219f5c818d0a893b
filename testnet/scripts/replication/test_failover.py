"""Three hosts lose a node, an agent or a mirror."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from ..common import run, wait_until
from ..common.hosts import partitioned, power_off_together
from ..common.images import busybox_layer
from ..hardware import disk_filled
from ..operations.steps import kill_agent
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    daemon,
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
    serve,
    signal_mirror,
)


def test_failover_and_return(cluster):
    volume = Volume(cluster, "orders")
    roles = volume.create(cluster.hosts[1])
    service = serve(volume, roles.primary)

    def warns():
        return volume.name in str(roles.spare.read("status").get("warnings"))

    assert not warns()
    roles.primary.power_off()
    service.expect_on(roles.replica)
    eventually("a warning", warns, True)

    roles.primary.boot()
    volume.wait_healthy(roles.replica)
    service.expect_on(roles.replica)
    roles.spare.cli("volume", "verify", volume.name)
    eventually("the warning to end", warns, False)


@pytest.mark.parametrize("job", ["running", "stopped", "updating"])
def test_failover_is_reported_only_once_the_replica_has_the_image(cluster, job):
    volume, service = Volume(cluster), Service()
    roles = volume.create(cluster.first)
    # A node with under 5% of its disk free does not fetch images in advance.
    low_on_space = cluster.cleanup.enter_context(ExitStack())
    for host in (roles.replica, roles.spare):
        low_on_space.enter_context(disk_filled(host, free=170 * MIB))
    image = f"{job}:1"
    roles.primary.cli("image", "import", busybox_layer(f"touch {job}"), image)
    start_service(cluster, service.name, "-v", "data:/data", image=image)
    service.expect_on(roles.primary)
    if job == "stopped":
        roles.primary.cli("stop", service.name)
    elif job == "updating":
        roles.primary.cli("scale", f"{service.name}=2")
        eventually("two tasks", lambda: len(roles.primary.running_on(service.name)), 2)
        roles.primary.cli("update", service.name, "--image", BUSYBOX, "--canary", "1")

    def reports():
        views = [volume.view(host)["replication"] for host in cluster.hosts]
        return {(it["healthy"], it["automatic_failover"], len(it["problems"])) for it in views}

    eventually("the reports", reports, {(True, False, 1)})
    low_on_space.close()
    eventually("the reports", reports, {(True, True, 0)})
    roles.primary.power_off()
    volume.wait_state(roles.replica, "primary")
    if job == "stopped":
        roles.replica.cli("start", service.name)
    nodes = [roles.replica.name] * (2 if job == "updating" else 1)
    eventually("the tasks", lambda: roles.replica.running_on(service.name), nodes)
    assert roles.replica.cli("exec", "db.1", "cat", "/data/rows").stdout.split() == service.rows


def test_partitioned_primary_is_fenced(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary, on_start=Ticker.SCRIPT)
    ticker = Ticker(roles.primary)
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


def test_task_resumes_after_a_lapsed_lease(cluster):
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


def test_volume_leaves_a_dead_agent_once_its_task_has_ended(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    kill_agent(roles.primary)
    run(*roles.primary.prefix, "kill", *roles.primary.processes("sleep", "1d"))
    volume.wait_state(roles.replica, "primary")
    service.expect_on(roles.replica)
    roles.primary.up()
    volume.wait_healthy(roles.replica)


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


def test_three_copies_keep_min_copies_after_failover(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first, "--min-copies", "2", copies=3)
    service = serve(volume, roles.primary)
    roles.primary.power_off()

    def promoted():
        return [host for host in roles.replicas if volume.states(host)[host.name] == "primary"]

    (primary,) = wait_until("a promotion", promoted, TIMEOUT)
    service.expect_on(primary)


def test_two_volumes_of_a_job_fail_over_together(cluster):
    n1, n2, n3 = cluster.hosts
    data, wal = Volume(cluster), Volume(cluster, "wal")
    with cluster.cordoned(n3):
        data.create(n1, QUICK_REBUILD)
    with cluster.cordoned(n2):
        wal.create(n1, QUICK_REBUILD)
    service = serve(data, n1, "-v", "wal:/wal")
    service.shell(n1, "echo kept >/wal/file; sync /wal/file /wal")
    data.wait_healthy()
    wal.wait_healthy()
    n1.power_off()
    (host,) = wait_until(
        "the task to move",
        lambda: [host for host in (n2, n3) if host.name in host.running_on("db")],
        TIMEOUT,
    )
    service.expect_on(host)
    assert service.shell(host, "cat /wal/file") == "kept\n"


@pytest.mark.parametrize("reserve", [3 * MIB, 8 * MIB])
def test_primary_with_full_disk_hands_over(cluster, reserve):
    """Below half of the journal's reserve, the node does not learn that its volume has moved."""
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    roles.primary.power_off()
    roles.primary.power_on()
    os.truncate(roles.primary.path(roles.primary.data / "journal.reserve"), reserve)
    with disk_filled(roles.primary):
        roles.primary.up()
        service.expect_on(roles.replica)


def test_primary_too_full_to_learn_of_a_job_hands_over(cluster):
    roles, service = Volume(cluster).create(cluster.first), Service()
    roles.primary.cli("down")
    os.truncate(roles.primary.path(roles.primary.data / "journal.reserve"), 3 * MIB)
    with disk_filled(roles.primary):
        roles.primary.up()
        flags = ["-d", "--name", service.name, "--replicas=1", "-v", "data:/data"]
        # It may report that no node accepts the task.
        roles.replica.cli(*RUN, *flags, BUSYBOX, *daemon(), check=False)
        service.expect_on(roles.replica)


@pytest.mark.parametrize("needs_space", ["program", "image"])
def test_primary_too_full_for_its_task_hands_over(cluster, needs_space):
    """The agent has space for its journal. With 16 MiB free, the node also accepts work."""
    volume, service = Volume(cluster), Service()
    roles = volume.create(cluster.first)
    start_service(cluster, "other", "-v", "data:/data")
    expect_running(cluster, "other", roles.primary)
    if needs_space == "image":
        roles.primary.cli("rm", "other")
    with disk_filled(roles.primary, free={"program": 12, "image": 24}[needs_space] * MIB):
        if needs_space == "program":
            script = "sleep 1; [ $(stat -fc %a /) -gt 8000 ]"
            command = [BUSYBOX, *daemon(on_start=script)]
        else:
            layer = busybox_layer("yes | head -c 30M >large")
            roles.replica.cli("image", "import", layer, "large:1")
            command = ["large:1", *daemon()]
        flags = ["-d", "--name", service.name, "--replicas=1", "-v", "data:/data"]
        # It may report the first failed start.
        roles.replica.cli(*RUN, *flags, *command, check=False)
        service.expect_on(roles.replica)


def test_primary_too_full_to_accept_a_task_hands_over(cluster):
    """The volume's other task keeps running, so no task fails on the primary."""
    roles, service = Volume(cluster).create(cluster.first), Service()
    primary = roles.primary
    start_service(cluster, "other", "-v", "data:/data")
    expect_running(cluster, "other", primary)
    with disk_filled(primary, free=12 * MIB):
        wait_until("a refusal", lambda: primary.read(f"nodes/{primary.name}").get("declines"))
        flags = ["-d", "--name", service.name, "--replicas=1", "-v", "data:/data"]
        # It may report that no node accepts the task.
        roles.replica.cli(*RUN, *flags, BUSYBOX, *daemon(), check=False)
        service.expect_on(roles.replica)


def test_primary_without_capacity_hands_over(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first, QUICK_REBUILD)
    service = serve(volume, roles.primary, "--cpus=4")
    crowded = f"--constraint=node.hostname=={roles.replica.name}"
    start_service(cluster, "other", "--cpus=5", crowded)
    expect_running(cluster, "other", roles.replica)
    roles.primary.power_off()
    service.expect_on(roles.spare)


@pytest.mark.parametrize("damage", ["truncated", "zeroed"])
def test_damaged_primary_does_not_overwrite_its_replica(cluster, damage):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service, image = serve(volume, roles.primary), volume.image(roles.primary)
    power_off_together(cluster.hosts)
    roles.primary.power_on()
    with roles.primary.path(image).open("r+b") as file:
        if damage == "truncated":
            file.truncate(MIB)
        else:
            file.write(bytes(MIB))
    cluster.recover()
    service.expect_on(roles.replica)
    volume.wait_healthy(roles.replica)
    roles.spare.cli("volume", "verify", volume.name)


def test_warning_for_a_job_that_waits_for_its_node(cluster):
    volume = Volume(cluster)
    serve(volume, volume.create(cluster.first).primary, "--on-loss=wait")
    eventually("a problem", lambda: "db" in str(volume.view()["replication"]["problems"]), True)
    assert not volume.view()["replication"]["automatic_failover"]


def _lose_last_in_sync_copy(volume, *flags):
    roles = volume.create(volume.cluster.hosts[2])
    service = serve(volume, roles.primary, *flags)
    with partitioned(roles.replica):
        service.commit(roles.primary)
        roles.primary.power_off()
    return roles, service


def _expect_no_task(cluster):
    deadline = time.monotonic() + PROMOTION_DELAY + 5
    while time.monotonic() < deadline:
        for host in cluster.powered:
            assert host.name not in host.running_on("db")
        time.sleep(1)
    expect_waiting(cluster, "db", "data")


def test_task_waits_without_in_sync_copy(cluster):
    volume = Volume(cluster)
    roles, service = _lose_last_in_sync_copy(volume, "--on-loss", "replace")
    _expect_no_task(cluster)
    expect_error(roles.replica, "needs_force", "volume", "promote", "data")
    roles.primary.boot()
    service.expect_on(roles.primary)


@pytest.mark.destroys_cluster
def test_task_waits_after_node_rm(cluster):
    roles, service = _lose_last_in_sync_copy(Volume(cluster))
    _expect_no_task(cluster)
    roles.spare.cli("node", "rm", "--force", roles.primary.name)
    _expect_no_task(cluster)
    promote = ["volume", "promote", "data", "--node", roles.replica.name]
    expect_error(roles.spare, "needs_force", *promote)
    roles.spare.cli(*promote, "--force")
    service.rows.pop()
    service.expect_on(roles.replica)


@pytest.mark.destroys_cluster
def test_node_rm_after_failover(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.hosts[2])
    service = serve(volume, roles.primary)
    roles.primary.power_off()
    service.expect_on(roles.replica)
    roles.spare.cli("node", "rm", "--force", roles.primary.name)
    volume.wait_healthy(roles.replica)
    service.expect_on(roles.replica)


def test_mirror_outlives_agent(cluster):
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    loop = f"while sleep 0.1; do {record('ticks')}; done"
    start_service(cluster, "clock", "-v", "data:/data", on_start=loop)
    (ticks, *_) = wait_until("the first tick", lambda: roles.primary.find("ticks"))
    holders = [roles.primary, roles.replica]
    before = service.task(roles.primary), [mirror_pids(host) for host in holders]

    for host in holders:
        host.cli("down")
    # Long enough for the lease to expire, if renewing it took an agent.
    time.sleep(PROMOTION_DELAY + 2)
    count = len(ticks.read_text().split())
    wait_until("synced writes", lambda: len(ticks.read_text().split()) > count + 2)
    for host in holders:
        host.up()
    volume.wait_healthy(roles.primary)
    service.expect_on(roles.primary)
    assert (service.task(roles.primary), [mirror_pids(host) for host in holders]) == before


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
