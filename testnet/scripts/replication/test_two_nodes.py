"""Two hosts have no majority after a loss, so failover takes `volume promote`."""

import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from ..cluster import Setup, load_busybox
from ..common import wait_until
from ..common.hosts import Host, partitioned, power_off_together
from ..volumes.steps import create_volume, expect_error, record, start_service
from .faults import PROMOTION_DELAY
from .steps import MIB, Service, Volume, rescued, serve

PROMOTE = ["volume", "promote", "data"]
BALLAST = "dd if=/dev/urandom of=/data/ballast bs=1M count=40 conv=fsync"
RATE = "16mbit"


@pytest.fixture
def cluster_setup():
    return Setup(hosts=(Host, Host), prepare=load_busybox)


def test_forced_promotion_keeps_diverged_copy(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1)
    assert not volume.view()["replication"]["automatic_failover"]
    service = serve(volume, n1)
    with partitioned(n2):
        service.commit(n1)
        n1.power_off()
    diverged, service.rows = service.rows, service.rows[:-1]
    expect_error(n2, "needs_force", *PROMOTE)
    n2.cli(*PROMOTE, "--force")
    service.expect_on(n2)

    n1.boot()
    volume.wait_state(n1, "diverged", seen_by=n2)
    service.expect_on(n2)
    with rescued(n1, volume.image(n1)) as files:
        assert (files / "rows").read_text().split() == diverged
    n2.cli("volume", "rm", "data", "--node", n1.name)
    volume.wait_healthy(n2)
    n2.cli("volume", "move", "data", n1.name)
    service.expect_on(n1)


def test_forced_promotion_deposes_running_primary(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1)
    service = serve(volume, n1)
    with partitioned(n2):
        time.sleep(PROMOTION_DELAY + 5)
        assert volume.states(n2)[n2.name] != "primary"
        n2.cli(*PROMOTE, "--force")
        service.expect_on(n2)
        service.shell(n1, "echo kept >/data/alone; sync /data/alone /data")
    volume.wait_state(n1, "diverged")
    service.expect_on(n2)
    with rescued(n1, volume.image(n1)) as files:
        assert (files / "alone").read_text() == "kept\n"


def test_min_copies_holds_writes_until_lowered_and_needs_no_force(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1, "--min-copies", "2")
    service = serve(volume, n1)
    with ThreadPoolExecutor() as pool, partitioned(n2):
        commit = pool.submit(service.commit, n1)
        # Twice the time after which a replica is otherwise dropped.
        assert not wait([commit], timeout=6).done
    commit.result()
    volume.wait_healthy(n1)

    n1.power_off()
    n2.cli(*PROMOTE)
    n1.boot()
    volume.wait_healthy(n2)
    service.expect_on(n2)

    n2.power_off()
    n1.cli(*PROMOTE)
    n1.cli("volume", "update", "data", "--min-copies", "1")
    service.expect_on(n1)


def test_restarted_primary_waits_for_its_peer_or_a_promotion(cluster):
    n1, n2 = cluster.hosts
    volumes = Volume(cluster, "promoted"), Volume(cluster, "waiting")
    for volume in volumes:
        volume.create(n1)
    promoted, waiting = (serve(volume, n1, name=volume.name) for volume in volumes)
    power_off_together(cluster.hosts)
    n1.boot()
    time.sleep(PROMOTION_DELAY + 5)
    assert n1.running_on(promoted.name) == []
    n1.cli("volume", "promote", "promoted", "--force")
    promoted.expect_on(n1)
    assert n1.running_on(waiting.name) == []
    n2.boot()
    waiting.expect_on(n1)


def test_interrupted_resync_leaves_earlier_state(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1)
    service = serve(volume, n1)
    with partitioned(n2):
        service.shell(n1, BALLAST)
        n2.limit_download(RATE)
    _cut_primary_during_resync(volume)
    with rescued(n2, volume.image(n2)) as files:
        assert [file.name for file in files.iterdir()] == ["rows"]
    expect_error(n2, "needs_force", *PROMOTE)
    n2.cli(*PROMOTE, "--force")
    service.expect_on(n2)


def test_resync_resumes_and_skips_free_space(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1, size="128M")
    service = serve(volume, n1)
    with partitioned(n2):
        service.shell(n1, f"{BALLAST}; cd /data; cp ballast deleted; sync deleted")
        service.shell(n1, "rm /data/deleted; sync -f /data")
        digest = service.shell(n1, "md5sum /data/ballast")
        n2.limit_download("48mbit")
        received = n2.received_bytes()
    wait_until("half of the data", lambda: n2.received_bytes() > received + 24 * MIB, interval=0.1)
    volume.wait_state(n2, "syncing", seen_by=n1)
    with partitioned(n2):
        volume.wait_state(n2, "stale", seen_by=n1)
        n2.limit_download(None)
    service.expect_on(volume.wait_healthy(n1).primary)
    # Starting over would take 64 MiB, and sending the deleted file 80 MiB.
    assert n2.received_bytes() - received < 58 * MIB
    for host in cluster.hosts:
        assert host.path(volume.image(host)).stat().st_blocks * 512 >= 128 * MIB
    n1.cli("volume", "move", "data", n2.name)
    service.expect_on(n2)
    assert service.shell(n2, "md5sum /data/ballast") == digest


def test_incomplete_copy_is_not_promoted(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    create_volume(cluster, "data", n1)
    service = serve(volume, n1)
    service.shell(n1, BALLAST)
    n2.limit_download(RATE)
    with ThreadPoolExecutor() as pool:
        pool.submit(n1.cli, "volume", "update", "data", "--copies=2", "--size=128M")
        _cut_primary_during_resync(volume)
    expect_error(n2, "incomplete_copy", *PROMOTE, "--force")
    n1.boot()
    volume.wait_healthy(n1)
    service.expect_on(n1)


def _cut_primary_during_resync(volume):
    n1, n2 = volume.cluster.hosts
    received = n2.received_bytes()
    volume.wait_state(n2, "syncing", seen_by=n1)
    wait_until(
        "a part of the resync", lambda: n2.received_bytes() > received + 10 * MIB, interval=0.2
    )
    n1.power_off()
    n2.limit_download(None)


def test_down_stops_task_whose_write_is_held(cluster):
    n1, n2 = cluster.hosts
    volume = Volume(cluster)
    volume.create(n1, "--min-copies", "2")
    start_service(cluster, "db", "-v", "data:/data", "--stop-timeout=1", on_stop=record("last"))
    service = Service()
    service.expect_on(n1)
    n2.power_off()
    n1.cli("down", "--stop-tasks")
    cluster.recover()
    service.expect_on(volume.wait_healthy().primary)
