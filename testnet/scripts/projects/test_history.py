"""A project's revisions: their history, rollbacks, and the one order in which they are made."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import wait_until
from ..common.hosts import partitioned
from ..compose.steps import (
    Project,
    cut_power,
    eventually,
    home_project,
    http_get,
    job_names,
    remote_project,
    server,
    service,
)
from .steps import (
    TIMEOUT,
    append,
    contents,
    project_volume,
    wait_for_services,
    wait_for_verdict,
    without_checkout,
)


def history(project):
    return json.loads(project.cli("--json", "compose", "history").stdout)["items"]


def states(project):
    return [revision["state"] for revision in history(project)]


def ready_nodes(host):
    return [node["name"] for node in host.listed("nodes") if node["state"] == "ready"]


def release(project, version, **keys):
    app = service(restart="always", environment={"VERSION": version}, volumes=["rows:/db"], **keys)
    project.define({"app": app}, volumes={"rows": None})


def version(project):
    return project.sh("app", "echo $VERSION")


def test_a_rollback_restores_settings_and_secrets_and_keeps_data(cluster):
    project = home_project(cluster, "ledger")
    for name in ("one", "two", "three"):
        project.write({"key": f"key-{name}"})
        app = service(
            restart="always", environment={"VERSION": name}, volumes=["rows:/db"], secrets=["key"]
        )
        services = {"app": app, **({"cache": service()} if name == "three" else {})}
        project.define(services, volumes={"rows": None}, secrets={"key": {"file": "key"}})
        project.up()
        append(project, "app", ["/db/rows"], name)
    assert project.up() == []
    revisions = history(project)
    assert [revision["number"] for revision in revisions] == [1, 2, 3]
    assert revisions[2]["source"]["directory"] == str(project.directory)
    assert cluster.first.name in revisions[2]["actor"]
    changes = " ".join(revisions[2]["changes"])
    assert all(word in changes for word in ("VERSION", "cache", "ledger_key"))
    assert "three" not in changes

    # This node has no checkout.
    elsewhere = Project(cluster.hosts[1], project.directory.with_name("empty"))
    for name in ("two", "one"):
        elsewhere.compose("-p", project.name, "rollback", "--wait")
        assert project.sh("app", "echo $VERSION $(cat /run/secrets/key)") == f"{name} key-{name}"
    assert set(project.nodes()) == {"app"}
    assert project.error("compose", "rollback")["code"] == "no_such_revision"
    assert states(project) == ["applied", "rolled-back", "rolled-back", "rolled-back", "applied"]
    deployed = project.compose("config", "--deployed", "--format=json").stdout
    app = json.loads(deployed)["services"]["app"]
    assert (app["environment"], list(app["networks"])) == ({"VERSION": "one"}, ["default"])
    assert "key-one" not in deployed

    assert project.error("compose", "up", "-d")["code"] == "newer_revision"
    assert version(project) == "one"
    project.compose("rollback", "--wait", "3")
    assert (version(project), set(project.nodes())) == ("three", {"app", "cache"})
    assert project.up() == []
    assert contents(project, "app", ["/db/rows"]) == {"/db/rows": "one two three"}
    project.compose("down", "-v")
    assert history(project) == []


def test_an_unchanged_checkout_does_not_undo_another_source(cluster):
    desk, ci = home_project(cluster, "portal"), remote_project(cluster, "portal")
    release(desk, "one")
    desk.up()
    release(ci, "two")
    ci.up()
    assert desk.error("compose", "up", "-d")["code"] == "newer_revision"
    assert desk.error("deploy", "compose.yaml")["code"] == "newer_revision"
    assert (version(desk), len(history(desk))) == ("two", 2)
    desk.up("--force")
    assert version(desk) == "one"

    release(ci, "three")
    assert desk.request("POST /v1/apply", ci.as_request())[0] == 200
    assert history(desk)[-1]["source"] == {"kind": "api"}
    assert desk.error("compose", "up", "-d")["code"] == "newer_revision"
    release(desk, "four")
    desk.up()
    assert version(desk) == "four"

    desk.cli("scale", "portal-app=0")
    eventually("the last source", lambda: history(desk)[-1]["source"], {"kind": "commands"})
    assert desk.up() == ["app"]


@pytest.mark.breadth
def test_only_a_change_undoes_a_rollback(cluster):
    project = remote_project(cluster, "held")
    app = service(restart="always", volumes=["./conf:/conf:ro"])
    for word, services in (("good", {"app": app, "worker": service()}), ("bad", {"app": app})):
        project.write({"conf/file": word})
        project.define(services)
        project.up("--remove-orphans")
    project.compose("rollback", "--wait")
    for command in ("stop", "start", "restart"):
        project.compose(command)
    assert project.sh("app", "cat /conf/file") == "good"
    assert set(project.nodes()) == {"app", "worker"}
    for word in ("better", "bad"):
        project.write({"conf/file": word})
        project.compose("restart")
        assert project.sh("app", "cat /conf/file") == word


def test_a_rollback_that_cannot_succeed_changes_nothing(cluster):
    project = home_project(cluster, "refused")
    project.cli("secret", "create", "shared", "-", stdin="value")
    app = service(secrets=["shared"], ports=["8383:80"])
    project.define({"app": app}, secrets={"shared": {"external": True}})
    project.up()
    project.define({"app": service(), "cache": service()})
    project.up()
    other = home_project(cluster, "other", cluster.hosts[1])
    other.define({"app": service(ports=["8383:80"])})
    other.up()
    assert project.error("compose", "rollback")["code"] == "port_taken"
    project.cli("secret", "rm", "shared")
    assert project.error("compose", "rollback")["code"] == "no_such_object"
    assert (states(project), project.up()) == (["applied"] * 2, [])


@pytest.mark.breadth
def test_services_swap_their_ports_and_routes(cluster):
    project = home_project(cluster, "swapped")
    for first, second in ("ab", "ba"):
        route = {"x-starling": {"route": ["swapped.test:80"]}}
        services = {
            first: server(first, restart="always", ports=["8391:80"], **route),
            second: server(second, restart="always", ports=["8392:80"]),
        }
        project.define(services)
        project.up()
    eventually("the page", lambda: http_get(cluster.first.address, 8391), "b")
    project.compose("rollback", "--wait")
    eventually("the earlier page", lambda: http_get(cluster.first.address, 8391), "a")


@pytest.mark.breadth
def test_a_rollback_from_a_new_clone_touches_only_what_differs(cluster):
    clones = [home_project(cluster, f"{number}/cloned") for number in range(4)]
    for clone, name in zip(clones, ("good", "bad", "bad", "bad"), strict=True):
        app = service(restart="always", environment={"VERSION": name}, volumes=["./conf:/conf:ro"])
        clone.write({"conf": "same"})
        clone.define({"app": app, "seed": {"image": "busybox", "command": ["echo", "seeded"]}})
    clones[0].compose("up", "-d")
    for clone in clones[1:3]:
        clone.up("app")
    clones[2].compose("rollback", "--wait")
    assert version(clones[2]) == "good"
    assert clones[2].cli("logs", "cloned-seed").stdout.split() == ["seeded"]
    assert clones[3].error("compose", "up", "-d")["code"] == "newer_revision"


@pytest.mark.breadth
def test_an_undone_rollout_counts_as_a_rollback(cluster):
    project = home_project(cluster, "undone")
    for name in ("old", "good", "bad"):
        release(project, name)
        project.up()
    project.cli("rollout", "undo", "undone-app")
    assert project.error("compose", "up", "-d")["code"] == "newer_revision"
    project.compose("rollback", "--wait")
    assert version(project) == "old"


@pytest.mark.breadth
def test_equal_commands_at_once_make_one_revision(cluster):
    project = home_project(cluster, "twice")
    health = {"test": ["CMD", "true"], "interval": "1s"}
    for name in ("one", "two"):
        keys = {"restart": "always", "environment": {"VERSION": name}}
        app = service(depends_on={"db": {"condition": "service_healthy"}}, **keys)
        project.define({"db": service(healthcheck=health, **keys), "app": app})
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda _: project.up(), range(3)))
        assert version(project) == name
    assert (states(project), job_names(cluster)) == (["applied"] * 2, ["twice-app", "twice-db"])


@pytest.mark.breadth
def test_a_service_keeps_its_job_and_its_log(cluster):
    project = home_project(cluster, "steady")

    def define(word):
        project.define({"app": service(f"echo {word}")})

    def job():
        return json.loads(project.cli("--json", "inspect", "steady-app").stdout)[0]["id"]

    define("first")
    project.up()
    original = job()
    project.compose("stop")
    project.compose("start")
    define("second")
    project.up()
    assert (job(), job_names(cluster)) == (original, ["steady-app"])
    words = ["first", "first", "second"]
    eventually("the log", lambda: project.cli("logs", original).stdout.split(), words)
    assert project.compose("logs", "--no-log-prefix").stdout.split() == words
    versions = json.loads(project.cli("--json", "rollout", "history", original).stdout)["items"]
    assert [item["current"] for item in versions] == [False, True]
    project.cli("stop", original)
    assert project.nodes() == {}
    project.cli("rm", original)
    assert job_names(cluster) == []


@pytest.mark.fresh_cluster
def test_a_node_that_cannot_reach_the_home_changes_nothing(cluster):
    project = home_project(cluster, "remote")
    for name in ("one", "two"):
        release(project, name)
        project.up()
    spread = home_project(cluster, "spread")
    spread.define({"app": service(restart="always", deploy={"replicas": 2})})
    spread.up()
    stale = without_checkout(cluster.hosts[1], project)
    assert len(history(stale)) == 2
    with partitioned(stale.client):
        release(project, "three")
        project.up()
        release(stale, "stale")
        for command in (["up", "-d"], ["rollback"], ["down", "-v"], ["stop"]):
            assert stale.error("compose", *command)["code"] == "home_unreachable"
        eventually("the ready nodes", lambda: ready_nodes(stale.client), ["n2"])
        assert stale.error("compose", "-p", "spread", "down")["code"] == "home_unreachable"
    eventually("the revisions", lambda: states(stale), ["applied"] * 3)
    assert version(project) == "three"


@pytest.mark.fresh_cluster
def test_the_next_primary_finishes_a_revision(cluster):
    home, project = cluster.first, home_project(cluster, "resumed")

    def define(name):
        health = {"test": ["CMD", "test", "-e", f"/db/{name}"], "interval": "200ms", "retries": 999}
        keys = {"restart": "always", "environment": {"VERSION": name}, "volumes": ["rows:/db"]}
        db = service("touch /db/one", healthcheck=health, **keys)
        app = service(depends_on={"db": {"condition": "service_healthy"}}, **keys)
        project.define({"db": db, "app": app}, volumes={"rows": None})

    define("one")
    project.up("--copies=2")
    successor = project_volume(cluster, project).wait_healthy(home).replica
    wait_for_verdict(home, project, survives=True)
    moved = without_checkout(successor, project)
    define("two")
    with subprocess.Popen(project.argv("compose", "up", "-d")):
        try:
            eventually("the new database", lambda: moved.sh("db", "echo $VERSION"), "two")
        finally:
            cut_power(home)
    wait_until("the database", lambda: moved.sh("db", "touch /db/two; echo ready"), TIMEOUT)
    wait_for_services(successor, project, ["app", "db"])
    eventually("the application", lambda: version(moved), "two")
    eventually("the revisions", lambda: states(moved), ["applied"] * 2)
    moved.compose("rollback", "--wait")
    cluster.recover()
    eventually("the version after the old home is back", lambda: version(project), "one")
