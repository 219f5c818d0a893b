"""Data that is recorded but absent is missing, never new and empty."""

import os
import shutil
import subprocess

import pytest

from ..common import image_name, run, wait_until
from ..common.hosts import wait_for_members
from ..docker.client import Session
from ..volumes.steps import (
    BUSYBOX,
    TIMEOUT,
    create_volume,
    directory_of,
    expect_copies,
    expect_error,
    expect_file,
    expect_running,
    expect_waiting,
    record,
    run_batch,
    start_service,
)
from .steps import (
    MOUNT,
    expect_output,
    expect_rows,
    on,
    start_database,
    warns_of,
)


def test_replaced_directory_is_missing_until_the_data_is_back(cluster):
    n1, n2, _ = cluster.hosts
    start_database(cluster, n2)
    archive = cluster.scratch / "good.tar"
    n1.cli("volume", "export", "ledger", "-o", archive)
    good = archive.read_bytes()
    n1.cli("stop", "db")
    directory, away = directory_of(cluster, n2, "rows"), n2.path(n2.disk / "away")
    directory.rename(away)
    directory.mkdir()
    (directory / "stray").touch()
    n1.cli("start", "db", check=False)

    expect_copies(cluster, "ledger", ["n2 missing"])
    expect_waiting(cluster, "db", "ledger")
    assert all(warns_of(host, "ledger") for host in cluster.hosts)
    expect_error(n1, "volume_missing", "volume", "export", "ledger", "-o", archive)
    expect_error(n1, "volume_missing", "volume", "move", "ledger", "n3")
    assert archive.read_bytes() == good
    assert n1.json("volume", "inspect", "ledger")["copies"][0]["bytes"] is None

    shutil.rmtree(directory)
    run("cp", "-a", away, directory)
    expect_rows(cluster)
    assert not warns_of(n1, "ledger")


def test_task_stops_when_its_data_is_deleted_and_abandon_starts_it_empty(cluster):
    n1, n2, _ = cluster.hosts
    start_service(cluster, "db", *on(n2), image=image_name("stateful"), on_start=record("rows"))
    expect_file(cluster, "rows", {"n2": "n2"})
    [name] = cluster.volumes(n2)
    shutil.rmtree(directory_of(cluster, n2, "rows"))
    expect_copies(cluster, name, ["n2 missing"])
    expect_running(cluster, "db")
    n1.cli("volume", "abandon", name)
    expect_rows(cluster, "n2")


def test_cache_is_created_again(cluster):
    n2 = cluster.hosts[1]
    create_volume(cluster, "ledger", n2, "--cache")
    run_batch(cluster, record("rows"), *MOUNT, *on(n2))
    shutil.rmtree(directory_of(cluster, n2, "rows"))
    assert run_batch(cluster, "ls /data", *MOUNT, *on(n2)) == ""


def test_volume_can_get_a_disk_of_its_own(cluster):
    n1, n2, _ = cluster.hosts
    start_database(cluster, n2)
    n1.cli("stop", "db")
    [copy] = cluster.volumes()["ledger"]["copies"]
    directory, disk = n2.data / "run/volumes" / copy["directory"], n2.disk / "second"
    n2.path(disk).mkdir()
    n2.path(directory / "rows").rename(n2.path(disk / "rows"))
    run(*n2.prefix, "mount", "--bind", disk, directory)
    n1.cli("start", "db")
    expect_rows(cluster)
    run(*n2.prefix, "umount", directory)
    expect_copies(cluster, "ledger", ["n2 missing"])
    shutil.rmtree(n2.path(disk))


def test_store_can_be_copied_without_attributes(cluster):
    n2 = cluster.hosts[1]
    start_database(cluster, n2)
    n2.power_off()
    n2.power_on()
    store, old = n2.path(n2.data / "run/volumes"), n2.path(n2.disk / "old-store")
    store.rename(old)
    run("cp", "-rp", old, store)
    n2.up()
    expect_rows(cluster)


def test_import_replaces_data_only_on_request_and_only_whole(cluster):
    n1, n2, _ = cluster.hosts
    start_database(cluster, n2)
    archive, cut = cluster.scratch / "monday.tar", cluster.scratch / "cut.tar"
    n1.cli("volume", "export", "ledger", "-o", archive)
    n1.cli("exec", "db", "sh", "-ec", f"{record('rows', 'new')}; touch /data/extra")
    expect_error(n1, "in_use", "volume", "import", "ledger", "--replace", "-i", archive)
    n1.cli("stop", "db")
    expect_error(n1, "name_taken", "volume", "import", "ledger", "-i", archive)
    for length in (0, 512, 1100):
        cut.write_bytes(archive.read_bytes()[:length])
        expect_error(n1, "bad_archive", "volume", "import", "ledger", "--replace", "-i", cut)
        expect_file(cluster, "rows", {"n2": "old new"})
    n1.cli("volume", "import", "ledger", "--replace", "-i", archive)
    n2.power_off()
    n2.boot()
    wait_for_members(cluster.hosts)
    n1.cli("start", "db")
    expect_output(n1, "db", "ls /data; cat /data/rows", "rows old")


@pytest.mark.fresh_cluster
def test_restored_node_waits_also_for_volumes_newer_than_its_backup(cluster):
    n1, n2, _ = cluster.hosts
    backup, archive = cluster.scratch / "node.tar", cluster.scratch / "rows.tar"
    start_database(cluster, n2)
    n2.cli("backup", backup)
    start_database(cluster, n2, name="late", volume="later")
    n1.cli("volume", "export", "ledger", "-o", archive)
    n2.power_off()
    n2.power_on()
    shutil.rmtree(n2.path(n2.data))
    n2.cli("restore", backup)
    n2.up()
    # This one starts only when the cluster creates volumes again.
    run_batch(cluster, ":", "-v", "fresh:/data")
    for job, volume in (("db", "ledger"), ("late", "later")):
        expect_copies(cluster, volume, ["n2 missing"])
        expect_waiting(cluster, job, volume)
        n1.cli("volume", "import", volume, "-i", archive)
        expect_rows(cluster, task=job)


def answer_removal(host, answer):
    """Run `node rm n2` on a terminal, and return its question and its exit code."""
    terminal, device = os.openpty()
    argv = [*host.prefix, host.binary, "node", "rm", "n2"]
    env = {**os.environ, **host.env}
    with subprocess.Popen(argv, stdin=device, stdout=device, stderr=device, env=env) as process:
        session = Session(process, terminal)
        try:
            question = session.read_until("[y/N]")
            session.type(f"{answer}\n")
            return question, session.exit_code()
        finally:
            os.close(terminal)
            os.close(device)


@pytest.mark.destroys_cluster
def test_node_removal_asks_and_the_data_can_be_exported_after_rejoining(cluster):
    n1, n2, _ = cluster.hosts
    start_database(cluster, n2)
    n1.cli("stop", "db")
    run_batch(cluster, record("rows", "old"), "--namespace", "shop", *MOUNT, *on(n2))
    start_service(cluster, "tied", *on(n2), image=image_name("stateful"), on_start=record("rows"))
    expect_rows(cluster, "n2", "tied")
    n1.cli("stop", "tied")
    box = ["--name=box", "--restart=always", "--stop-timeout=0", "-p", "8033:80", BUSYBOX]
    cluster.docker(n2).cli("run", "-d", *box, "sleep", "1d")
    cluster.docker(n2).cli("stop", "box")
    # `node rm` refuses while n1 believes that the container runs.
    wait_until(
        "n1 to see the stop",
        lambda: (
            cluster.docker().column("State", "ps", "-af", "name=box") == ["exited"]
            and not n1.read("nodes/n2")["tasks"]
        ),
        TIMEOUT,
    )
    question, code = answer_removal(n1, "")
    assert ("shop/ledger" in question, code != 0) == (True, True)
    assert len(n1.items("node", "ls")) == 3
    assert answer_removal(n1, "y")[1] == 0
    n1.cli("start", "db")
    expect_rows(cluster, "")
    [new_home] = n1.running_on("db")
    assert "removed from the cluster" in cluster.docker().cli("start", "box", check=False).stderr
    cluster.docker().cli("rm", "box")

    wait_until("n2 to learn of its removal", lambda: n2.read("status").get("removed"), TIMEOUT)
    n2.cli("down")
    n2.cli("join", "--new", n1.cli("invite", "-q").stdout.strip(), "--name", "n2", *n2.flags)
    expect_copies(cluster, "ledger", sorted([f"{new_home} current", "n2 diverged"]))
    archive = cluster.scratch / "rescued.tar"
    for volume in ("ledger", "shop/ledger"):
        n1.cli("volume", "export", volume, "--node", "n2", "-o", archive)
        assert run("tar", "-xOf", archive, "rows").stdout == "old\n"
    n1.cli("start", "tied")
    expect_rows(cluster, "n2 n2", "tied")
    [anonymous] = [name for name, volume in cluster.volumes().items() if volume["anonymous"]]
    expect_copies(cluster, anonymous, ["n2 current"])


@pytest.mark.destroys_cluster
def test_partial_copy_of_a_removed_source_blocks_nothing(cluster):
    n1, n2, n3 = cluster.hosts
    start_database(cluster, n2)
    n1.cli("exec", "db", "sh", "-ec", "head -c 30000000 /dev/urandom >/data/zz")
    n3.limit_download("8mbit")
    n1.cli("volume", "move", "-d", "ledger", "n3")
    wait_until("a part to arrive", lambda: n3.find("zz"), TIMEOUT, interval=0.2)
    n2.power_off()
    n3.limit_download(None)
    n1.cli("node", "cordon", "n1")
    assert n1.json("node", "rm", "--force", "n2")["volumes"] == ["ledger"]
    expect_rows(cluster, "")
    expect_copies(cluster, "ledger", ["n3 current", "n3 diverged"])
    export = ["volume", "export", "ledger", "-o", cluster.scratch / "part.tar"]
    expect_error(n1, "ambiguous", *export, "--node", "n3")
    copies = {copy["state"]: copy["id"] for copy in cluster.volumes()["ledger"]["copies"]}
    n1.cli(*export, "--copy", copies["diverged"])
    assert run("tar", "-xOf", export[-1], "rows").stdout == "old\n"
