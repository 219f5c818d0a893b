"""A fault hits a volume's primary at each step. No command helps the node afterwards."""

import time
from contextlib import contextmanager

import pytest

from ..common import wait_until
from ..common.hosts import partitioned
from ..hardware import disk_filled
from ..replication.steps import Service, Volume
from ..volumes.steps import start_service
from .steps import (
    UPGRADE_TIMEOUT,
    expect_build,
    expect_no_old_daemons,
    expect_working,
    progress,
    upgrade,
    wait_for_state,
    wait_for_trial,
)

pytestmark = [pytest.mark.fresh_cluster, pytest.mark.on_request("faults")]
# Longer than a trial, and than the wait before a failover.
FAULT_SECONDS = 20


@contextmanager
def power_cut(host):
    host.power_off()
    yield
    host.boot()


FAULTS = {"full_disk": disk_filled, "partition": partitioned, "power_cut": power_cut}


def wait_for_step(host, step):
    def reached():
        if step == "fetching":
            partial = host.path(host.data / "releases").glob("*.partial")
            return any(file.stat().st_size for file in partial)
        return progress(host)["step"] == step

    wait_until(f"{host.name} to reach {step}", reached, UPGRADE_TIMEOUT, interval=0.1)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", ["fetching", "staged", "trial", "handover"])
def test_at(cluster, releases, step, fault):
    n1, victim, n3 = hosts = cluster.hosts
    volume, service = Volume(cluster), Service()
    volume.create(victim)
    # The slow stop and the slow link make their steps last long enough to be hit.
    start_service(cluster, service.name, "-v", f"{volume.name}:/data", on_stop="sleep 4")
    service.expect_on(victim)
    victim.limit_download("8mbit" if step == "fetching" else None)

    upgrade(n1, "--detach", releases.good)
    if step == "trial":
        wait_for_trial(victim, releases.new)
    else:
        wait_for_step(victim, step)
    with FAULTS[fault](victim):
        victim.limit_download(None)
        time.sleep(FAULT_SECONDS)

    if wait_for_state(hosts, "complete", "failed") == "complete":
        assert (step, fault) != ("trial", "power_cut")
        expect_build(hosts, releases.new)
        expect_no_old_daemons(hosts)
    else:
        assert step == "trial"
        expect_build([victim], releases.old)
        expect_build([n1, n3], releases.new)
    service.expect_on(volume.wait_healthy().primary)
    expect_working(cluster)
