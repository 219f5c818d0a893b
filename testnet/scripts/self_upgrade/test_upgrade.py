"""A good release under load, and the bad releases that are quick to try."""

import os
from dataclasses import replace

import pytest

from ..network.floating import only_holder
from ..operations.receivers import recorder
from ..operations.steps import wait_for_problem
from ..release.signing import sign, throwaway_key
from ..replication.databases import clients
from ..volumes.steps import expect_error
from .releases import ARCHIVE, CRASH
from .steps import (
    TIMEOUT,
    UPGRADE,
    agent_pid,
    eventually,
    executable,
    expect_build,
    expect_no_old_daemons,
    expect_working,
    idle_pids,
    old_processes,
    pids,
    progress,
    start_idle,
    upgrade,
    wait_for_state,
)
from .traffic import CountingSqlite, downloading, pauses, requesting, start_web, web_pids

pytestmark = pytest.mark.fresh_cluster
SUPERVISOR = "starling-superv"


def test_three_nodes_under_load(cluster, releases, capsys):
    n1, n2, n3 = hosts = cluster.hosts
    release = releases.good
    for host in hosts:
        host.load("python")
    database = CountingSqlite(cluster)
    database.start(n2, 2)
    targets = start_web(cluster)
    web, holder = web_pids(cluster), only_holder(hosts)
    assert all(web)
    # The database must restart in place, although its node would decline it as new work.
    n1.cli("node", "cordon", n2.name)
    with clients([database], hosts), requesting(targets) as failures:
        database.wait_for_commit()
        with downloading(cluster), pauses(database) as gaps:
            assert upgrade(n1, release)["state"] == "complete"
            database.verify()
            assert pids(holder, "--exact", "starling-drain")
            assert progress(holder)["old_daemons"] == ["proxy"]
        expect_no_old_daemons(hosts)
        database.check_integrity(database.wait_for_commit())
    with capsys.disabled():
        print(f"\nthe database's longest pause: {max(gaps):.1f} s")
    assert failures == []
    assert [task["node_name"] for task in n1.items("ps", "-a", database.name)] == [n2.name]
    n1.cli("node", "uncordon", n2.name)
    assert web_pids(cluster) == web
    assert n1.cli("exec", database.name, "cat", "/data/starts").stdout.split() == ["started"] * 2
    expect_build(hosts, releases.new)

    earlier = {host: pids(host, "--exact", SUPERVISOR) for host in hosts}
    start_idle(cluster)
    for host in hosts:
        added = set(pids(host, "--exact", SUPERVISOR)) - set(earlier[host])
        assert added and added.isdisjoint(old_processes(host, SUPERVISOR))
        assert host.binary.samefile(releases.program(releases.old))

    n3.power_off()
    n3.boot()
    assert progress(n3)["build"]["commit"] == releases.new.commit
    expect_build([n3], releases.new)
    wait_for_state(hosts, "complete")


def test_bad_releases(cluster, releases):
    n1, n2, n3 = hosts = cluster.hosts
    tasks = start_idle(cluster)

    def agents():
        """A restart for a trial keeps the pid, but runs another file."""
        return [(agent_pid(host), executable(host, agent_pid(host))) for host in (n2, n3)]

    untouched = agents()
    unsigned, wrongly_signed, truncated = (releases.script(CRASH) for _ in range(3))
    (unsigned / "manifest.json.minisig").unlink()
    sign(wrongly_signed / "manifest.json", throwaway_key(cluster.scratch))
    os.truncate(truncated / ARCHIVE, 100)
    older = releases.script(CRASH, replace(releases.new, version="0.0.1"))
    foreign = releases.script(CRASH, architecture="riscv64")
    for release in (unsigned, wrongly_signed, truncated, older, foreign):
        expect_error(n2, "bad_release", *UPGRADE, release)
        assert n2.read("upgrade")["state"] == "none"

    with recorder() as webhook:
        n2.cli("alert", "add", f"{webhook.origin}/hook", "--name=hook")
        expect_error(n2, "upgrade_failed", *UPGRADE, releases.script(CRASH))
        wait_for_state(hosts, "failed")
        wait_for_problem(n3, "upgrade_failed", n1.name, TIMEOUT)

        def alerts():
            received = webhook.alerts("/hook", n1.name)
            return {alert["status"] for alert in received if alert["code"] == "upgrade_failed"}

        eventually("the alert", alerts, {"firing"})
    expect_build(hosts, releases.old)
    expect_working(cluster)
    assert [progress(host)["step"] for host in hosts] == ["failed", "staged", "staged"]
    assert agents() == untouched
    assert idle_pids(cluster) == tasks
