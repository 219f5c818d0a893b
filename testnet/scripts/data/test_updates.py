"""A change that cannot work leaves the service running."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import run
from ..common.hosts import wait_for_members
from ..volumes.steps import (
    BUSYBOX,
    create_volume,
    daemon,
    eventually,
    expect_error,
    expect_running,
    record,
    start_service,
)
from .steps import MOUNT, expect_output, expect_rows, isolated, on, project, start_database

QUICK = ["--update-monitor", "100ms"]


def test_update_waits_for_a_distant_volume(cluster):
    n1, n2, n3 = cluster.hosts
    start_database(cluster, n2)
    create_volume(cluster, "spare", n3)
    [before] = n1.items("ps", "db")
    expect_error(n1, "no_such_path", "update", "db", "--mount", "type=bind,src=/srv/none,dst=/x")
    assert n1.cli("update", "db", "-v", "spare:/spare", check=False).returncode != 0
    [job] = n1.items("jobs")
    assert job["updating"]["stuck"] and "spare" in job["updating"]["waits_for"]
    assert [task["tender"] for task in n1.items("ps", "db")] == [before["tender"]]
    n1.cli("volume", "move", "spare", "n2")
    expect_output(n1, "db", "ls /spare; cat /data/rows", "old")


def test_update_follows_a_backup_on_another_node(cluster):
    n1, n2, n3 = cluster.hosts
    start_database(cluster, n2)
    archive = cluster.scratch / "backup.tar"
    n1.cli("volume", "export", "ledger", "-o", archive)
    n1.cli("volume", "import", "restored", "--node", "n3", "-i", archive)
    n1.cli("update", "db", "-v", "restored:/data")
    expect_running(cluster, "db", n3)
    expect_rows(cluster)


def test_old_replicas_and_rollbacks_keep_their_value(cluster):
    """Each service is named after the kind of object that it uses."""
    n1, n2, _ = cluster.hosts
    kinds = ("config", "secret")

    def expect_value(host, index, value):
        for kind in kinds:
            expect_output(host, f"{kind}.{index}", "cat /site", value)

    for kind in kinds:
        n1.cli(kind, "create", "site", "-", stdin="good")
        flags = [f"--{kind}", "site,target=/site", "--update-monitor", "2s", *on(n2)]
        start_service(cluster, kind, *flags, on_start="grep -q good /site", replicas=2)
        expect_running(cluster, kind, n2, n2)
    for kind in kinds:
        n1.cli(kind, "update", "site", "-", stdin="bad")
    for kind in kinds:
        assert n1.cli("rollout", "status", kind, check=False).returncode != 0
    n2.power_off()
    n2.boot()
    expect_value(n2, 2, "good")
    wait_for_members(cluster.hosts)

    def roll_back(job):
        n1.cli("rollout", "undo", job)
        n1.cli("scale", f"{job}=3")

    with ThreadPoolExecutor() as pool:
        list(pool.map(roll_back, kinds))
    for index in (1, 2, 3):
        expect_value(n1, index, "good")
    for kind in kinds:
        n1.cli(kind, "update", "site", "-", stdin="good again")
    expect_value(n1, 1, "good again")


def test_rotation_does_not_revert_a_concurrent_deployment(cluster):
    n1, _, n3 = cluster.hosts
    n1.cli("secret", "create", "key", "-", stdin="first")
    create_volume(cluster, "ledger", n3)
    flags = [*MOUNT, *QUICK, "--secret", "key", "-e", "RELEASE=1"]
    start_service(cluster, "db", *flags, on_start=record("rows", "$RELEASE$(cat /run/secrets/key)"))
    expect_rows(cluster, "1first")
    with isolated(cluster, n3):
        for value in ("second", "third"):
            n1.cli("secret", "update", "key", "-", stdin=value)
        n3.cli("update", "db", "-e", "RELEASE=2", "--ack", "local")
    expect_output(n1, "db", "tail -n 1 /data/rows", "2third")
    expect_output(n1, "db", "grep ^1 /data/rows", "1first")
    eventually("the conflicts", lambda: n1.items("conflicts"), [])


def test_one_rollback_undoes_a_whole_compose_change(cluster):
    def deploy(release):
        app = {"restart": "always", "secrets": ["key"], "environment": {"RELEASE": release}}
        secrets = {"key": {"file": "key"}}
        project(cluster, "till", {"app": app}, {"key": release}, secrets=secrets)("up", "-d")

    script = "echo $RELEASE; cat /run/secrets/key"
    for release in ("one", "two"):
        deploy(release)
        expect_output(cluster.first, "till-app", script, f"{release} {release}")
    cluster.first.cli("rollout", "undo", "till-app")
    expect_output(cluster.first, "till-app", script, "one one")


def test_volumes_of_a_stopped_service_move_together(cluster):
    n1, n2, n3 = cluster.hosts
    start_database(cluster, n2, "-v", "/anonymous")
    n1.cli("stop", "db")
    n1.cli("volume", "move", "ledger", "n3")
    n1.cli("start", "db")
    expect_running(cluster, "db", n3)
    expect_rows(cluster)


def test_swarm_rotation_can_remove_the_old_secret_and_still_roll_back(cluster):
    n1, docker = cluster.first, cluster.docker()
    for name in ("one", "two"):
        docker.cli("secret", "create", name, "-", stdin=name)
    docker.cli("service", "create", "-d", "--name", "app", "--secret", "one", BUSYBOX, *daemon())
    expect_output(n1, "app", "cat /run/secrets/*", "one")
    docker.cli("service", "update", "-d", "--secret-rm", "one", "--secret-add", "two", "app")
    expect_output(n1, "app", "cat /run/secrets/*", "two")
    docker.cli("secret", "rm", "one")
    assert "one" not in docker.column("Name", "secret", "ls")
    docker.cli("service", "rollback", "-d", "app")
    expect_output(n1, "app", "cat /run/secrets/*", "one")


@pytest.mark.destroys_cluster
def test_volume_leaves_a_full_disk(cluster):
    n1, n2, n3 = cluster.hosts
    start_database(cluster, n2)
    for block in ("1M", "4k"):
        filler = n2.path(n2.disk / f"filler-{block}")
        run("dd", "if=/dev/zero", f"of={filler}", f"bs={block}", "conv=fsync", check=False)
    assert shutil.disk_usage(n2.path(n2.disk)).free < 1 << 16
    n1.cli("volume", "move", "ledger", "n3")
    expect_running(cluster, "db", n3)
    expect_rows(cluster)
