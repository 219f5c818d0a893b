"""`node replace`, and putting one file back."""

import json
import shlex
import shutil
import subprocess
from dataclasses import replace

import pytest

from ..cluster import ALL_CLIENTS, install_clients
from ..common import run, wait_until
from ..compose.steps import Workstation, cut_power, home_project, service
from ..data.steps import expect_output, expect_rows, on, start_database
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    archives,
    daemon,
    eventually,
    expect_error,
    expect_running,
    record,
    start_service,
)
from ..volumes.tree import MIB
from .machines import restic_delayed
from .repositories import flip_a_byte, nas_repository
from .steps import (
    SETUP,
    back_up,
    configure,
    install,
    new_volume,
    restore_copy,
    start_db,
    wait_until_lost,
)

WORKSTATIONS = replace(
    SETUP,
    flags=ALL_CLIENTS.flags,
    hosts=[Workstation] * 2,
    install=lambda: (install(), install_clients(), archives()),
)


@pytest.fixture
def cluster_setup():
    return WORKSTATIONS


def start_project(cluster, host):
    project = home_project(cluster, "blog", host)
    project.write({"data/rows": "old\n", ".env": "TAG=1\n", "config/web.vars": "COLOUR=blue\n"})
    web = service(volumes=["./data:/data"], env_file="config/web.vars", restart="always")
    project.define({"web": web, "once": service(volumes=["./data:/data"])})
    project.up()
    return project


def snapshot_of(repository, volume):
    restic = ["restic", "--no-cache", "-r", repository.url, *repository.access]
    listed = run(*restic, "snapshots", "--json", f"--tag=source={volume}")
    return json.loads(listed.stdout)[-1]["short_id"]


def test_one_file_is_put_back(cluster, repository):
    n1, n2 = cluster.hosts
    files, odd = new_volume(cluster, n2), "docs/2027/a [draft]*.txt"
    (files / odd).parent.mkdir(parents=True)
    for name in (odd, "docs/2027/a d.txt"):
        (files / name).write_text("text")
    start_db(cluster, n2)
    project = start_project(cluster, n1)
    back_up(n1)

    (files / "rows").write_text("bad")
    (files / "docs").rename(files / "moved")
    restore = ["backup", "restore", "--volume=ledger", "--path"]
    for path in ("rows", odd):
        n1.cli(*restore, path)
    expect_rows(cluster)
    assert [file.read_text() for file in files.glob("rows.before-restore-*")] == ["bad"]
    assert list(files.glob("docs/*/*")) == [files / odd]
    expect_error(n1, "no_such_file", *restore, "absent")
    expect_error(n1, "bad_request", *restore, "../rows")
    (files / "docs").rename(files / "again")
    (files / "docs").symlink_to("moved")
    expect_error(n1, "backup_failed", *restore, odd)

    for name, content in (("data/rows", "old\n"), (".env", "TAG=1\n")):
        (project.files / name).unlink()
        project.cli("backup", "restore", "--path", name)
        assert (project.files / name).read_text() == content
    project.compose("down")
    project.files.rename(project.files.with_name("lost"))
    n1.cli("backup", "restore", "--path", project.directory)
    project.up()
    expect_output(n1, "blog-web", "echo $COLOUR; cat /data/rows", "blue old")
    expect_error(n1, "bad_backup", "restore", repository.url)


def test_named_volume_of_a_project_with_copies_is_restored_by_name(cluster, repository):
    host, project = cluster.first, home_project(cluster, "shop")
    db = service(volumes=["db:/db", "other:/other"])
    project.define({"db": db}, volumes={"db": None, "other": None})
    project.up()
    project.sh("db", "echo plain >/db/rows")
    before = back_up(host)["id"]
    project.up("--copies=2")
    project.sh("db", "echo saved | tee /db/rows /other/rows")
    back_up(host)
    project.sh("db", "echo bad | tee /db/rows /db/added /other/rows")

    assert (restore_copy(cluster, "shop_db") / "rows").read_text() == "saved\n"
    restore = ["backup", "restore", "--volume=shop_db"]
    host.cli(*restore, "--path=rows")
    assert project.sh("db", "cat /db/rows /db/added").split() == ["saved", "bad"]
    expect_error(host, "in_use", *restore, "--replace")
    for backup, word in (([], "saved"), ([before], "plain")):
        project.compose("stop")
        expect_error(host, "name_taken", *restore, *backup)
        host.cli(*restore, *backup, "--replace")
        project.compose("start")
        assert project.sh("db", "cat /db/* /other/*").split() == [word, "bad"]
    project.compose("down", "-v")


@pytest.mark.fresh_cluster
def test_dead_node_is_replaced_although_the_command_is_interrupted(cluster):
    new, old = cluster.hosts
    repository = nas_repository(cluster.scratch)
    configure(old, repository)
    old.cli("node", "label", old.name, "disk=fast")
    start_database(cluster, old, "--constraint=node.labels.disk==fast")
    old.cli("image", "load", "-i", archives()["stateful"])
    start_service(cluster, "anonymous", *on(old), image="stateful", through=old)
    expect_output(old, "anonymous", "echo old | tee /data/rows", "old")
    start_database(cluster, old, *on(old), name="stopped", volume="archive")
    old.cli("stop", "stopped")
    start_project(cluster, old)
    box = ["--name=box", "--restart=always", "-v", "archive:/data", BUSYBOX, *daemon()]
    cluster.docker(old).cli("run", "-d", *box)
    backup = back_up(old)["id"]
    old.cli("exec", "db", "sh", "-ec", record("rows", "late"))
    start_database(cluster, old, name="unsaved", volume="recent")

    command = ["node", "replace", "--if-backed-up", old.name]
    expect_error(new, "node_alive", *command)
    cut_power(old)
    wait_until_lost(new, old)
    plan = {data["name"]: data["backup"] for data in new.json(*command, "--dry-run")["data"]}
    assert (plan["ledger"]["id"], plan["recent"]) == (backup, None)
    assert new.cli("node", "replace", old.name, check=False).returncode == 1
    expect_error(new, "no_backup", *command)

    # It stops before it has changed anything, and then between two volumes.
    argv = [*new.prefix, new.binary, *command, "--yes"]
    for word in ("--target", snapshot_of(repository, "ledger")):
        with restic_delayed(new, word) as wait_for_restic, subprocess.Popen(argv, env=new.env):
            try:
                wait_for_restic()
                if word != "--target":
                    expect_rows(cluster, task="blog-once")
            finally:
                new.cli("down")
        new.up()
    assert (len(new.listed("nodes")), new.running_on("db")) == (1, [])
    new.cli(*command, "--yes", timeout=120)

    assert new.running_on("stopped") == []
    new.cli("start", "stopped")
    for task in ("db", "anonymous", "stopped", "blog-web", "blog-once"):
        expect_rows(cluster, task=task)
    docker = cluster.docker(new)
    eventually("the container", lambda: docker.output("exec", "box", "cat", "/data/rows"), "old")
    assert new.running_on("unsaved") == []
    project = home_project(cluster, "blog", new)
    assert (project.files / ".env").exists()
    project.up()
    expect_output(new, "blog-web", "echo $COLOUR; cat /data/rows", "blue old")

    for task in ("db", "blog-web"):
        new.cli("exec", task, "sh", "-ec", record("rows", "new"))
    new.cli(*command, "--yes")
    old.boot()
    eventually("its tasks to end", lambda: old.processes("sleep", "1d"), [])
    assert "old\nlate\n" in [file.read_text() for file in old.find("rows")]
    for task in ("db", "blog-web"):
        expect_rows(cluster, "old new", task)
    new.cli("volume", "abandon", "recent")
    expect_rows(cluster, "", "unsaved")
    assert len(back_up(new)["project_files"]) == 3


@pytest.mark.destroys_cluster
def test_damaged_backup_gives_way_to_an_earlier_one(cluster, repository):
    new, old = cluster.hosts
    # Its own empty copy is on the new node.
    new.cli(*RUN, "-d", "--name=reader", "--global", "-v", "ledger:/data:ro", BUSYBOX, *daemon())
    expect_running(cluster, "reader", new, old)
    start_database(cluster, old)
    earlier = back_up(new)["id"]
    old.cli("exec", "db", "dd", "if=/dev/urandom", "of=/data/large", "bs=1M", "count=8")
    back_up(new)
    flip_a_byte(repository.packs()[-1])
    cut_power(old)

    command = ["node", "replace", "--if-backed-up", old.name]
    filler = new.path(new.disk / "filler")
    run("fallocate", "-l", str(shutil.disk_usage(filler.parent).free - 20 * MIB), filler)
    eventually("the refusal", lambda: new.cli(*command, "--dry-run", check=False).returncode, 1)
    expect_error(new, "no_space", *command)
    filler.unlink()
    wait_until("free space", lambda: new.cli(*command, "--dry-run"))
    expect_error(new, "backup_failed", *command)
    expect_error(new, "no_backup", *command)
    assert new.running_on("db") == []
    assert new.json(*command, "--yes")["data"][0]["backup"]["id"] == earlier
    expect_output(new, "db", "ls /data; cat /data/rows", "rows old")


@pytest.mark.destroys_cluster
def test_path_that_has_moved_into_a_project_volume_is_not_restored(cluster, repository):
    new, old = cluster.hosts
    project = start_project(cluster, old)
    data = str(project.directory / "data")
    assert data in back_up(new)["directories"]
    project.up("--copies=2")
    cut_power(old)

    report = new.json("node", "replace", old.name, "--yes")
    assert data not in [entry["name"] for entry in report["data"]]
    files = home_project(cluster, "blog", new).files
    assert (files / ".env").exists()
    assert not (files / "data").exists()


@pytest.mark.destroys_cluster
def test_saved_path_does_not_replace_that_of_the_new_node(cluster, repository):
    new, old = cluster.hosts
    logs = new.disk / "Ann's logs"
    collector = ["--name=collector", "--global", "-v", f"{logs}:/data", BUSYBOX]
    new.cli(*RUN, "-d", *collector, *daemon(record("rows")))
    expect_running(cluster, "collector", new, old)
    wait_until("the rows", lambda: all((it.path(logs) / "rows").exists() for it in cluster.hosts))
    start_service(cluster, "reader", f"--volume={logs}:/logs", *on(old))
    expect_running(cluster, "reader", old)
    backup = back_up(new)["id"]
    cut_power(old)

    command = ["node", "replace", old.name, "--if-backed-up"]
    (path,) = new.json(*command, "--dry-run")["data"]
    assert (path["backup"], path["unused_backup"]["id"]) == (None, backup)
    expect_error(new, "no_backup", *command)

    # Each node has its own data of a global job, so that alone is no loss.
    new.cli("rm", "--detach", "--ack=local", "reader")
    (notice,) = new.json(*command)["notices"]
    assert {backup, str(logs)} <= set(shlex.split(notice.split("`")[1]))
    # The removal of a node may restart another replica, which then repeats its row.
    expect_output(new, "collector", "sort -u /data/rows", new.name)
    restored = restore_copy(cluster, str(logs), backup, "--from", old.name)
    assert (restored / "rows").read_text().split() == [old.name]
