"""Undo, finalization, offline nodes and upgrades by hand."""

import json
import shutil

import pytest

from ..common.hosts import partitioned
from ..compose.steps import new_project, server, service
from ..hardware import disk_filled
from ..operations.steps import on, wait_for_no_problem, wait_for_problem
from ..projects.steps import project_volume
from ..release.signing import sign, throwaway_key
from ..replication.steps import Volume, serve
from ..volumes.steps import expect_error
from .steps import (
    TIMEOUT,
    eventually,
    expect_build,
    expect_no_old_daemons,
    expect_working,
    idle_pids,
    old_processes,
    progress,
    start_idle,
    upgrade,
    upgrade_by_hand,
    wait_for_state,
    wait_for_trial,
)

pytestmark = [pytest.mark.fresh_cluster, pytest.mark.on_request("commands")]


def upgrade_without_last(cluster, releases):
    n1, n2, n3 = cluster.hosts
    n3.power_off()
    eventually("n3 to be unreachable", lambda: progress(n3, n1)["reachable"], False)
    assert upgrade(n1, releases.good)["state"] == "running"
    expect_build([n1, n2], releases.new)


def test_offline_node_catches_up(cluster, releases):
    n1, n2, n3 = cluster.hosts
    upgrade_without_last(cluster, releases)
    expect_error(n1, "upgrade_state", "upgrade", "--finalize")
    # The archive must come from a node that did not get it from the client.
    n1.power_off()
    n3.boot()
    wait_for_state([n2, n3], "complete")
    expect_build([n3], releases.new)


def test_node_refuses_until_it_has_the_key(cluster, releases):
    n1, _, n3 = cluster.hosts
    upgrade_without_last(cluster, releases)
    other_key = throwaway_key(cluster.scratch).with_suffix(".pub")
    n3.flags = [*n3.flags, f"--release-key={other_key}"]
    n3.boot()
    wait_for_problem(n1, "upgrade_failed", n3.name, TIMEOUT)
    expect_build([n3], releases.old)
    assert list(n3.path(n3.data / "releases").glob(f"*{releases.new.commit}")) == []
    batch = cluster.write("once", {"job.toml": "[once]\nexec = true\ncommand = ['true']"})
    assert "until all nodes run one build" in n1.cli("plan", batch / "job.toml").stdout
    expect_working(cluster)
    n3.flags.pop()
    n3.cli("up", f"--release-key={releases.public_key}")
    wait_for_state(cluster.hosts, "complete")
    expect_build([n3], releases.new)


def test_undo(cluster, releases):
    n1, n2, n3 = hosts = cluster.hosts
    volume, tasks = Volume(cluster), start_idle(cluster)
    volume.create(n2)
    served = serve(volume, n2)
    expect_error(n1, "upgrade_state", "upgrade", "--undo")
    preview = upgrade(n1, "--dry-run", releases.good)
    assert [volume.name in notice for notice in preview["notices"]] == [True]
    assert n1.read("upgrade")["state"] == "none"

    for client, argument, build in (
        (n1, releases.good, releases.new),
        (n3, "--undo", releases.old),
    ):
        assert upgrade(client, argument)["state"] == "complete"
        expect_build(hosts, build)
        expect_no_old_daemons(hosts)
        served.expect_on(n2)
    assert idle_pids(cluster) == tasks
    n3.power_off()
    n3.boot()
    wait_for_state(hosts, "complete")
    expect_build(hosts, releases.old)


def test_undo_ends_a_trial_and_never_passes_a_finalized_release(cluster, releases):
    n1, n2, n3 = hosts = cluster.hosts
    n2.cli("upgrade", "-d", "--trial=1h", releases.good)
    wait_for_trial(n1, releases.new)
    upgrade(n2, "--undo")
    expect_build(hosts, releases.old)
    expect_error(n2, "upgrade_state", "upgrade", "--undo")

    upgrade(n2, releases.good)
    resigned = shutil.copytree(releases.good, cluster.scratch / "resigned")
    with (resigned / "manifest.json").open("a") as manifest:
        manifest.write("\n")
    sign(resigned / "manifest.json", releases.secret_key)
    assert [node["previous"] is None for node in upgrade(n2, resigned)["nodes"]] == [False] * 3
    n3.power_off()
    n2.cli("upgrade", "--finalize")
    expect_error(n2, "upgrade_failed", "upgrade", releases.script("exit 1"))
    upgrade(n2, "--undo")
    n3.boot()
    wait_for_state(hosts, "complete")
    expect_build(hosts, releases.new)


def test_finalization_beats_a_concurrent_undo(cluster, releases):
    n1, n2, _ = hosts = cluster.hosts
    upgrade(n1, releases.good)
    wait_for_state(hosts, "complete")
    with partitioned(n1):
        n2.cli("upgrade", "--finalize")
        eventually("n2's step", lambda: progress(n2)["step"], "finalized")
        # The side with more changes has the version that counts.
        for _ in range(2):
            n1.cli("upgrade", "--undo", "--detach")
    eventually("the undo to arrive", lambda: n2.read("upgrade")["action"], "undo")
    eventually("steps", lambda: [progress(host, n2)["step"] for host in hosts], ["finalized"] * 3)
    expect_build(hosts, releases.new)


@pytest.mark.parametrize("misses_request", [False, True])
def test_forced_undo_does_not_wait_for_a_full_disk(cluster, releases, misses_request):
    n1, n2, n3 = hosts = cluster.hosts
    upgrade(n1, releases.good)
    with disk_filled(n2):
        if misses_request:
            wait_for_problem(n1, "disk_full", n2.name, TIMEOUT)
        upgrade(n1, "--undo", "--force", "--detach")
        eventually("n3's request", lambda: n3.read("upgrade")["action"], "undo")
        eventually(
            "the others", lambda: [progress(host)["step"] for host in (n1, n3)], ["done"] * 2
        )
        expect_build([n1, n3], releases.old)
    wait_for_state(hosts, "complete")
    expect_build([n2], releases.old)


def test_handover_restarts_only_the_services_that_mount_the_volume(cluster, releases):
    n1 = cluster.first
    project = new_project(cluster, "shop")
    database = service(volumes=["data:/data"], restart="always")
    project.define({"db": database, "web": server("page", ports=["8080:80"])}, volumes={"data": {}})
    project.up("--copies=2")
    project.sh("db", "echo kept >/data/row; sync")
    project_volume(cluster, project).wait_healthy(n1)
    db, web = project.start_times("db", "web")
    n1.cli("node", "cordon", n1.name)
    [notice] = upgrade(n1, "--dry-run", releases.good)["notices"]
    assert ("shop-db" in notice, "shop-web" in notice) == (True, False)

    upgrade(n1, releases.good)
    expect_no_old_daemons(cluster.hosts)
    eventually("the data", lambda: project.sh("db", "cat /data/row"), "kept")
    assert project.start_times("db") != [db]
    assert project.start_times("web") == [web]
    assert project.nodes() == {"db": [n1.name], "web": [n1.name]}


def flip_last_bit(content):
    return content[:-1] + bytes([content[-1] ^ 1])


def truncate(content):
    return content[: len(content) // 2]


@pytest.mark.parametrize("damage", [flip_last_bit, truncate])
def test_damaged_record_and_binary(cluster, releases, damage):
    n1, n2, n3 = hosts = cluster.hosts
    upgrade(n1, releases.good)
    for host, pattern in ((n2, "state.json"), (n3, f"*{releases.new.commit}/starling")):
        host.cli("down")
        [path] = host.path(host.data / "releases").glob(pattern)
        content = path.read_bytes()
        path.unlink()
        path.write_bytes(damage(content))
        path.chmod(0o755)
        host.up()
    wait_for_trial(n3, releases.new)
    wait_for_state(hosts, "complete")
    expect_build(hosts, releases.new)


def test_formats_are_held_until_finalized(cluster, releases):
    n1, _, n3 = hosts = cluster.hosts
    expect_error(n1, "upgrade_state", "upgrade", "--finalize")
    upgrade(n1, releases.good)
    # This stands for a previous release that knew no constraints.
    n3.cli("down")
    path = n3.path(n3.data / "releases/state.json")
    record = json.loads(path.read_text())
    record["held"]["job"] = 2
    path.write_text(json.dumps(record))
    n3.up()
    constrained = ["run", "-d", *on(n1), "--json", "--exec", "true"]

    def is_refused():
        result = n3.cli(*constrained, check=False)
        return result.returncode != 0 and '"not_finalized"' in result.stdout + result.stderr

    eventually("the edit to reach the node's card", is_refused, True)

    wait_for_state(hosts, "complete")
    assert n1.json("upgrade", "--finalize")["state"] == "finalized"
    eventually("steps", lambda: [progress(host, n3)["step"] for host in hosts], ["finalized"] * 3)
    n3.cli(*constrained)
    expect_error(n1, "upgrade_state", "upgrade", "--undo")
    kept = {"state.json", "state.json.copy", f"{releases.new.version}-{releases.new.commit}"}
    for host in hosts:
        directory = host.path(host.data / "releases")
        eventually("the files", lambda at=directory: {file.name for file in at.iterdir()}, kept)
    expect_build(hosts, releases.new)


def test_upgrade_by_hand(cluster, releases):
    n1, n2, _ = hosts = cluster.hosts
    volume, tasks = Volume(cluster), start_idle(cluster)
    volume.create(n2)
    served = serve(volume, n2)
    task = served.task(n2)
    for host in hosts:
        upgrade_by_hand(host, releases.program(releases.new))
        volume.wait_healthy(n2)

    def listed():
        return {node["name"]: node.get("old_daemons", []) for node in n1.items("node", "ls")}

    eventually("the old daemons", listed, {"n1": [], "n2": ["mirror"], "n3": []})
    wait_for_problem(n1, "version_skew", n2.name, TIMEOUT)
    assert old_processes(n2, "starling-mirror")
    assert served.task(n2) == task

    assert upgrade(n1, "--daemons")["state"] == "complete"
    expect_no_old_daemons(hosts)
    wait_for_no_problem(n1, n2.name)
    served.expect_on(n2)
    assert idle_pids(cluster) == tasks
