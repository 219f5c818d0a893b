"""Edits in a checkout reach the services, and never replace what a task wrote."""

import shlex
import shutil

import pytest

from ..common import run
from ..compose.steps import (
    error_of,
    eventually,
    home_project,
    http_get,
    job_names,
    remote_project,
    service,
)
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
    assert project.sh("app", "ls /conf").split() == ["a", "b", "new"]

    shutil.rmtree(project.files / "conf/new")
    project.up()
    assert project.sh("app", "ls /conf").split() == ["a", "b"]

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
    assert run("tar", "-C", project.files, "-cf", "/dev/null", "data", check=False).returncode != 0

    for file in ("data/rows", "data/unpaid"):
        project.write({file: "100"})
        assert project.error("compose", "up", "-d")["code"] == "edit_conflict"
        (project.files / file).unlink()
    project.write({"conf/a": "second", "conf/b": "first"})
    project.up("--overwrite", "conf")
    project.write({"conf/b": "second"})
    project.up()
    assert settings(project) == ["second", "second"]
    assert project.sh("app", "cat /data/*") == "250"


def git(project, *args):
    options = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    argv = [*project.client.prefix, "git", *options, "-C", project.directory, *args]
    return run(*argv, env={"GIT_CONFIG_GLOBAL": "/dev/null"}).stdout


def test_tracked_files_remain_the_source_after_a_conversion(cluster):
    project = checkout(home_project(cluster, "tracked"))
    project.write({"conf/db": "seed\n"})
    for command in (["init"], ["add", "conf", "compose.yaml"], ["commit", "-m", "first"]):
        git(project, *command)
    project.up()
    append(project, "app", ["/conf/cache", "/conf/db"], "task")
    project.up("--copies=2")
    assert git(project, "status", "--porcelain").split() == [
        *("M", "conf/db"),
        *("??", "conf/MOVED-BY-STARLING.txt"),
    ]

    git(project, "rm", "-f", "conf/b", "conf/db")
    project.up()
    assert project.sh("app", "ls /conf; ls /data").split() == ["a", "cache", "db", "rows"]


def test_a_clone_deletes_only_what_its_own_history_has_deleted(cluster):
    home, clone = checkout(home_project(cluster, "branches")), remote_project(cluster, "branches")
    for command in (["init"], ["add", "."], ["commit", "-m", "first"], ["branch", "side"]):
        git(home, *command)
    home.write({"conf/new": "new"})
    for command in (["add", "."], ["commit", "-m", "second"], ["tag", "second"]):
        git(home, *command)
    home.up("--copies=2")

    shutil.copytree(home.files, clone.files, dirs_exist_ok=True)
    for start, live in (("side", ["a", "b", "new"]), ("second", ["a", "b"])):
        git(clone, "checkout", "--detach", start)
        git(clone, "rm", "--ignore-unmatch", "conf/new")
        git(clone, "commit", "--allow-empty", "-m", "third")
        clone.up()
        assert home.sh("app", "ls /conf").split() == live


def test_deleted_files_can_be_fetched(cluster):
    project = checkout(home_project(cluster, "tidied"))
    project.write({"conf/photo": "photo"})
    # The data moves although the first `up` fails.
    project.define({**SERVICES, "bad": service(command=["/missing"], volumes=["./conf:/conf"])})
    project.error("compose", "up", "-d", "--wait", "--copies=2")
    project.define(SERVICES)
    for name in ("photo", "b"):
        (project.files / "conf" / name).unlink()
        project.up("--remove-orphans")
    assert project.sh("app", "ls /conf").split() == ["a"]

    project.cli("volume", "export", "tidied.starling", "-o", "saved.tar")
    run("tar", "-C", project.files, "-xf", project.files / "saved.tar", "deleted")
    saved = sorted(project.files.glob("deleted/*/files/conf/*"))
    assert [file.read_text() for file in saved] == ["photo", "first"]


def test_files_of_a_stopped_service_can_be_changed(cluster):
    project = checkout(remote_project(cluster, "broken"))
    project.up("--copies=2")
    append(project, "app", ["/data/rows"], "live")

    def edit(editor):
        env = {"EDITOR": editor, "TMPDIR": str(drafts)}
        return project.cli("--json", "compose", "edit", "data/rows", env=env, check=False)

    # A task writes while the editor is open.
    drafts = cluster.write("operator/drafts", {"editor": ""})
    write = project.argv("compose", "exec", "-T", "app", "sh", "-c", "echo late >>/data/rows")
    (drafts / "editor").write_text(f'echo draft >"$1"; {shlex.join(map(str, write))}')
    assert error_of(edit(f"sh {drafts}/editor"))["code"] == "edit_conflict"
    assert [file.read_text() for file in drafts.glob("*/rows")] == ["draft\n"]

    project.compose("stop")
    jobs = job_names(cluster)
    assert edit("sed -i s/live/edited/").returncode == 0
    project.compose("cp", "app:/data/rows", "fetched")
    assert (project.files / "fetched").read_text().split() == ["seed", "edited", "late"]
    project.compose("cp", "fetched", "app:/data/copied")
    assert project.error("compose", "cp", "fetched", "app:/tmp")["code"] == "not_running"
    eventually("the jobs", lambda: job_names(cluster), jobs)

    project.compose("start")
    files = ["/data/rows", "/data/copied"]
    assert contents(project, "app", files) == dict.fromkeys(files, "seed edited late")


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
