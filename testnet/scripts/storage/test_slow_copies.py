"""A copy on a disk that still answers, but slowly, is reported and replaced."""

from dataclasses import replace

import pytest

from ..common import wait_until
from ..common.hosts import Host
from ..hardware import Hardware, disk_slow
from ..replication.steps import TIMEOUT, Volume, serve
from ..volumes.steps import record
from .steps import SETUP

WRITER = f"while sleep 0.1; do {record('writes')}; done & :"


@pytest.fixture
def cluster_setup():
    return replace(SETUP, hosts=(Hardware(), Host, Host))


@pytest.mark.breadth
@pytest.mark.destroys_cluster
def test_slow_replica_is_rebuilt_and_slow_primary_hands_over(cluster):
    slow, n2, n3 = cluster.hosts
    followed, led = Volume(cluster, "followed"), Volume(cluster, "led")
    followed.create_on(n2, slow)
    led.create_on(slow, n3)
    staying = serve(followed, n2, on_start=WRITER, name="staying")
    leaving = serve(led, slow, on_start=WRITER, name="leaving")
    task, reported = staying.task(n2), set()

    def replaced():
        for volume, observer in ((followed, n2), (led, slow)):
            if any(slow.name in it for it in volume.view(observer)["replication"]["problems"]):
                reported.add(volume.name)
        states = followed.states(n2).get(n3.name), led.states(n3).get(n3.name)
        return states == ("in-sync", "primary")

    with disk_slow(slow, bytes_per_second=100e6, latency=0.04):
        wait_until("the slow copies to be replaced", replaced, 2 * TIMEOUT, interval=0.1)
        leaving.expect_on(n3)
        wait_until("the slow replica to go", lambda: slow.name not in followed.states(n2), TIMEOUT)
    assert reported == {followed.name, led.name}
    assert followed.wait_healthy(n2).replica == n3
    staying.expect_on(n2)
    assert staying.task(n2) == task
