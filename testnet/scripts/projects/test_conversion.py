"""Converting a running project to a replicated volume and back."""

import os
import subprocess

import pytest

from ..common import run, wait_until
from ..compose.steps import cut_power, eventually, home_project, remote_project, service
from .ballast import FILL, FINGERPRINT, cut_power_during_copy
from .steps import TIMEOUT, append, contents, project_volume, running, wait_for_verdict

# The image declares /data.
FILES = ["/named/rows", "/data/rows", "/relative/rows", "/state.txt"]


def test_there_and_back_through_power_cuts(cluster):
    home, project = cluster.first, home_project(cluster, "convert")
    volume = project_volume(cluster, project)
    project.write({"state.txt": ""})
    mounts = ["named:/named", "./data:/relative", "./state.txt:/state.txt"]
    db = service(image="stateful", restart="always", volumes=mounts)
    project.define({"db": db}, volumes={"named": None})
    project.up()
    project.sh("db", FILL)
    append(project, "db", FILES, "plain")
    fingerprint = project.sh("db", FINGERPRINT)

    def expect_data(words):
        assert contents(project, "db", FILES) == dict.fromkeys(FILES, words)
        assert project.sh("db", FINGERPRINT) == fingerprint

    def in_checkout(name):
        return (project.files / name).read_text().split()

    # The agent resumes this conversion without a command.
    cut_power_during_copy(cluster, project, "--copies=2")
    cluster.recover()
    wait_for_verdict(home, project, survives=True)
    wait_until("db", lambda: any(running(host, project) for host in cluster.hosts), TIMEOUT)
    expect_data("plain")
    append(project, "db", FILES, "replicated")
    assert sorted(os.listdir(project.files)) == [".starling.old", "compose.yaml"]
    assert in_checkout(".starling.old/data/rows") == ["plain"]
    assert in_checkout(".starling.old/state.txt") == ["plain"]
    volume.wait_healthy()

    # The user repeats this one.
    cut_power_during_copy(cluster, project, "--copies=1")
    cluster.recover()
    project.up("--copies=1")
    expect_data("plain replicated")
    append(project, "db", FILES, "back")
    assert in_checkout("data/rows") == in_checkout("state.txt") == ["plain", "replicated", "back"]
    assert in_checkout(".starling.old/data/rows") == ["plain"]
    assert any(name.startswith("convert_named.old-") for name in cluster.volumes())
    wait_until("a plain volume", lambda: not volume.view().get("replication"), TIMEOUT)
    assert project.up() == []


def test_the_end_of_replication_resumes_after_a_power_cut(cluster):
    home, project = cluster.first, home_project(cluster, "single")
    project.define({"db": service(restart="always", volumes=["db:/db"])}, volumes={"db": None})
    project.up("--copies=2")
    append(project, "db", ["/db/rows"], "kept")

    def replication():
        return cluster.volumes()["single.starling"].get("replication")

    with subprocess.Popen(project.argv("compose", "up", "-d", "--copies=1")):
        try:
            wait_until("one copy", lambda: replication()["copies"] == 1, TIMEOUT, interval=0.005)
        finally:
            cut_power(home)
    cluster.recover()
    eventually("the replication", replication, None)
    eventually("the rows", lambda: contents(project, "db", ["/db/rows"]), {"/db/rows": "kept"})


def test_converting_back_keeps_the_checkout_in_place(cluster):
    project = home_project(cluster, "whole")
    project.write({"rows": "seed\n", ".git/HEAD": "old"})
    project.define({"app": service(volumes=[".:/app"])})
    project.up("--copies=2")
    append(project, "app", ["/app/rows"], "replicated")
    inode = project.files.stat().st_ino
    (project.files / ".git/HEAD").unlink()

    project.up("--copies=1")
    append(project, "app", ["/app/rows"], "back")
    assert project.files.stat().st_ino == inode
    assert (project.files / "rows").read_text().split() == ["seed", "replicated", "back"]
    assert (project.files / ".starling.old/rows").read_text() == "seed\n"
    assert list((project.files / ".git").iterdir()) == []


@pytest.mark.breadth
def test_a_taken_port_refuses_the_conversion_before_anything_stops(cluster):
    holder, project = (home_project(cluster, name) for name in ("holder", "latecomer"))
    holder.define({"app": service(ports=["8137:80"], restart="always")})
    project.write({"data/rows": "seed\n"})
    project.define({"app": service(volumes=["./data:/data"])})
    holder.up()
    project.up()
    started = project.start_times("app")
    project.define({"app": service(volumes=["./data:/data"], ports=["8137:80"], restart="always")})
    assert project.error("compose", "up", "-d", "--copies=2")["code"] == "port_taken"
    assert project.start_times("app") == started
    assert (project.files / "data/rows").exists()


def test_a_linked_directory_converts_there_and_back(cluster):
    project = home_project(cluster, "linked")
    project.write({"../linked-disk/data/rows": "seed\n"})
    (project.files / "data").symlink_to("../linked-disk/data")
    project.define({"app": service(volumes=["./data:/data"])})
    project.up()
    project.up("--copies=2")
    assert not (project.files / "data/rows").exists()
    append(project, "app", ["/data/rows"], "replicated")
    project.up("--copies=1")
    target = project.files / "../linked-disk/data/rows"
    assert target.read_text().split() == ["seed", "replicated"]


def test_a_project_outdates_only_what_it_has_copied(cluster):
    wiki, site = (home_project(cluster, name) for name in ("wiki", "site"))
    wiki.write({"data/page": "page"})
    wiki.define({"app": service(volumes=["./data:/data", "db:/db"])}, volumes={"db": None})
    site.define({"app": service(volumes=["db:/db"])}, volumes={"db": None})
    wiki.up()
    site.up("--copies=2")

    laptop = remote_project(cluster, "site")
    laptop.write({"../wiki/data/page": "other"})
    laptop.define({"app": service(volumes=["db:/db", "../wiki/data:/pages"])}, volumes={"db": None})
    laptop.up()
    home = site.request("GET /v1/projects/site")[1]["home"]
    parts = {"volumes/wiki_db": {"is_inside": True, "original": None}}
    claim = {"home": home, "services": {}, "copies": 2, "parts": parts}
    assert site.request("POST /v1/projects/site/up", claim)[0] == 422
    wiki.compose("restart")
    assert wiki.sh("app", "cat /data/page") == "page"

    # A second project volume would split the data of a shared volume.
    wiki.define({"app": service(volumes=["db:/db"])}, volumes={"db": {"name": "site_db"}})
    assert wiki.error("compose", "up", "-d", "--copies=2")["code"] == "data_moved"


def test_outdated_directories_cannot_be_mounted(cluster):
    project = home_project(cluster, "moved")
    project.write({"data/rows": "seed\n"})
    project.define({"app": service(volumes=["./data:/data"])})
    project.up("--copies=2")
    second = project.argv("--json", "compose", "-p", "second", "up", "-d")
    refused = run(*second, check=False)
    assert refused.returncode != 0
    assert '"data_moved"' in refused.stdout + refused.stderr

    (project.files / "data").chmod(0o777)
    project.up()
    assert project.sh("app", "stat -c %a /data") == "777"

    refused = cluster.first.cli(
        "--json", "backup", "restore", "--path", project.directory / "data", check=False
    )
    assert '"data_moved"' in refused.stdout + refused.stderr
