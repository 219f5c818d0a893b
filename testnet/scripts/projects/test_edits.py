"""Edits in a checkout reach the services, and never replace what a task wrote."""

import shutil

import pytest

from ..common import run
from ..compose.steps import eventually, home_project, http_get, remote_project, service
from .steps import append, contents, wait_for_verdict

SERVICES = {"app": service(restart="always", volumes=["./conf:/conf", "./data:/data"])}
ORIGINAL = {"conf/a": "first", "conf/b": "first", "data/rows": "seed\n"}


def checkout(project):
    project.write(ORIGINAL)
    project.define(SERVICES)
    return project


def settings(project):
    return list(contents(project, "app", ["/conf/a", "/conf/b"]).values())


@pytest.mark.parametrize(
    ("name", "create", "flags"),
    [
        pytest.param("node", home_project, ["--copies=2"], id="node-replicated"),
        pytest.param("laptop", remote_project, ["--copies=2"], id="laptop-replicated"),
        pytest.param("seeded", remote_project, [], id="laptop-seeded"),
    ],
)
def test_edits_arrive(cluster, name, create, flags):
    project = checkout(create(cluster, name))
    outdated = checkout(remote_project(cluster, f"outdated/{name}"))
    project.up(*flags)
    append(project, "app", ["/data/rows"], "live")
    started = project.start_times("app")

    project.write({"conf/a": "second", "conf/new/file": "added"})
    project.up()
    assert settings(project) == ["second", "first"]
    assert project.sh("app", "cat /conf/new/file") == "added"

    outdated.up()
    assert settings(project) == ["second", "first"]

    project.sh("app", "echo task >/conf/b")
    project.write({"conf/a": "third", "conf/b": "third"})
    assert project.error("compose", "up", "-d")["code"] == "edit_conflict"
    assert project.error("compose", "restart")["code"] == "edit_conflict"
    assert settings(project) == ["second", "task"]
    assert project.start_times("app") == started
    project.compose("restart", "--overwrite", "conf/b")
    assert settings(project) == ["third", "third"]

    shutil.rmtree(project.files / "data")
    project.up()
    assert project.sh("app", "cat /data/rows").split() == ["seed", "live"]


def test_the_outdated_directory_does_not_reach_the_live_data(cluster):
    project = checkout(home_project(cluster, "restored"))
    project.up()
    project.sh("app", "echo 250 >/data/rows")
    project.up("--copies=2")

    for file in ("data/rows", "data/unpaid"):
        project.write({file: "100"})
        assert project.error("compose", "up", "-d")["code"] == "edit_conflict"
        (project.files / file).unlink()
    project.write({"conf/a": "second"})
    project.up("--overwrite", "conf")
    project.write({"conf/b": "second"})
    project.up()
    assert settings(project) == ["second", "second"]
    assert project.sh("app", "cat /data/*") == "250"


def test_without_the_flag_only_the_home_edits_its_directory(cluster):
    home, laptop = (checkout(create(cluster, "bound")) for create in (home_project, remote_project))
    home.up()
    home.write({"conf/a": "home"})
    laptop.write({"conf/b": "laptop"})
    laptop.up()
    assert settings(home) == ["home", "first"]
    assert cluster.volumes() == {}


@pytest.mark.destroys_cluster
def test_edit_survives_failover_to_a_disk_with_little_space(cluster):
    home, *others = cluster.hosts
    for host in others:
        disk = shutil.disk_usage(host.path(host.data))
        run(
            "fallocate",
            "-l",
            str(disk.free - disk.total * 9 // 100),
            host.path(host.data) / "ballast",
        )
    project = home_project(cluster, "site")
    project.write({"www/index.html": "old"})
    web = service("httpd -h /www", restart="always", ports=["8031:80"], volumes=["./www:/www:ro"])
    web["deploy"]["replicas"] = 1
    project.define({"web": web})
    project.up()
    project.write({"www/index.html": "new"})
    project.compose("restart")
    wait_for_verdict(home, project, survives=True)
    home.power_off()
    eventually("the page", lambda: http_get(others[0].address, 8031), "new")
