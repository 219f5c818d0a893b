"""A name that comes only from a directory does not identify a project."""

import json
import os
import signal
import subprocess

from ..cluster import DOCKER_SOCKET
from ..common import run, wait_until
from .steps import Project, eventually, new_project, remote_project, service


def application(project, word):
    """Its file has no `name:`."""
    db = service(environment={"APP": word}, volumes=["db:/db"])
    project.write({"compose.yaml": json.dumps({"services": {"db": db}, "volumes": {"db": None}})})
    return project


def clone(project, remote):
    for command in (["init", "-q"], ["remote", "add", "origin", remote]):
        run(*project.client.prefix, "git", "-C", project.directory, *command)
    return project


def users(host, volume):
    return [item["used_by"] for item in host.items("volume", "ls") if item["name"] == volume]


def test_an_unrelated_directory_is_refused(cluster):
    n1, n2, _ = cluster.hosts
    wiki = application(new_project(cluster, "wiki/deploy"), "wiki")
    wiki.up()
    wiki.sh("db", "echo pages >/db/book")
    started = wiki.start_times("db")
    others = [
        new_project(cluster, "shop/deploy", n1),
        new_project(cluster, "wiki/deploy", n2),
        remote_project(cluster, "shop/deploy"),
    ]
    for other in others:
        application(other, "shop")
        for command in (["up", "-d"], ["down", "-v"], ["exec", "db", "true"]):
            assert other.error("compose", *command)["code"] == "other_checkout"
    for other in others[:2]:
        for command in (
            ["up", "-d", "--remove-orphans"],
            ["down", "-v"],
            ["stop"],
            ["-f", "compose.yaml", "exec", "-T", "db", "true"],
        ):
            assert other.through("docker", *command, check=False).returncode != 0
        named = other.through("docker", "-p", "deploy", "exec", "-T", "db", "cat", "/db/book")
        assert named.stdout == "pages\n"
    assert wiki.start_times("db") == started
    assert wiki.sh("db", "echo $APP; cat /db/book").split() == ["wiki", "pages"]


def test_remote_docker_compose_deletes_volumes_only_through_the_home(cluster):
    n1, n2, _ = cluster.hosts
    wiki = application(new_project(cluster, "wiki/site"), "wiki")
    # Like a restored one, it has no labels.
    n1.cli("volume", "create", "site_db")
    wiki.through("docker", "up", "-d")
    wiki.sh("db", "echo pages >/db/book")

    def delete(project, host):
        socket = host.path(DOCKER_SOCKET)
        return project.through("docker", "down", "-v", check=False, socket=socket).returncode

    trial = application(remote_project(cluster, "trial/site"), "trial")
    eventually("the container on n2", lambda: any(users(n2, "site_db")), True)
    assert delete(trial, n2) != 0
    wiki.through("docker", "down")
    eventually("the volume on n2", lambda: users(n2, "site_db"), [[]])
    assert delete(trial, n2) != 0

    # As over SSH, the agent's peer is a relay in some other directory.
    relayed = application(new_project(cluster, "trial/site", n2), "trial")
    socket = n2.disk / "compose.sock"
    relay = ["socat", f"UNIX-LISTEN:{socket},fork", f"UNIX-CONNECT:{DOCKER_SOCKET}"]
    with subprocess.Popen([*n2.prefix, *relay], start_new_session=True) as process:
        try:
            wait_until("the relay", n2.path(socket).exists)
            relayed.through("docker", "ls", socket=socket)
            assert relayed.through("docker", "down", "-v", check=False, socket=socket).returncode
        finally:
            os.killpg(process.pid, signal.SIGKILL)

    wiki.up()
    assert wiki.sh("db", "cat /db/book") == "pages"
    assert delete(trial, n1) == 0
    assert users(n1, "site_db") == []


def test_other_checkouts_of_a_project_are_accepted(cluster):
    n1, n2, n3 = cluster.hosts
    first = application(new_project(cluster, "app/releases/1/stack"), "app")
    clone(first, "git@example.com:team/app.git").up()

    cloned = clone(remote_project(cluster, "ci/stack"), "https://example.com/team/app")
    assert application(cloned, "app").up() == []

    named = application(new_project(cluster, "named/stack", n2), "app")
    assert named.changes("compose", "-p", "stack", "up", "-d") == []
    assert named.up() == []

    (named.files.parent).rename(named.files.parent.with_name("moved"))
    assert application(new_project(cluster, "moved/stack", n2), "edited").up() == ["db"]

    second = application(new_project(cluster, "app/releases/2/stack"), "second")
    (second.files.parents[2] / "current").symlink_to("releases/2")
    assert Project(n1, second.directory.parents[2] / "current/stack").up() == ["db"]

    with_name = new_project(cluster, "stack", n3)
    with_name.define(
        json.loads((first.files / "compose.yaml").read_text())["services"], volumes={"db": None}
    )
    with_name.through("docker", "up", "-d")


def test_releases_behind_a_current_link_are_one_project(cluster):
    first, second = (application(new_project(cluster, f"site/releases/{n}"), n) for n in "12")
    link, current = first.files.parents[1] / "current", first.directory.parents[1] / "current"

    def compose(release, *args):
        link.unlink(missing_ok=True)
        link.symlink_to(f"releases/{release.name}")
        return release.cli("compose", *args, env={"PWD": str(current)}).stdout

    compose(first, "up", "-d")
    compose(first, "exec", "db", "sh", "-c", "echo pages >/db/book")
    compose(second, "up", "-d")
    below = Project(second.client, second.directory / "src")
    command = ["compose", "exec", "db", "sh", "-c", "echo $APP; cat /db/book"]
    assert below.cli(*command, env={"PWD": f"{current}/src"}).stdout.split() == ["2", "pages"]


def test_docker_compose_ignores_a_namesake_in_another_namespace(cluster):
    team = application(new_project(cluster, "team/blog"), "team")
    team.compose("--namespace=team", "up", "-d")
    team.compose("--namespace=team", "exec", "db", "sh", "-c", "echo pages >/db/book")
    other = application(new_project(cluster, "other/blog"), "other")
    other.through("docker", "up", "-d")
    other.through("docker", "-p", "blog", "down", "-v")
    assert team.compose("--namespace=team", "exec", "db", "cat", "/db/book").stdout == "pages\n"
    team.compose("--namespace=team", "down", "-v")
