"""`up --guard` undoes a release that fails, and no client notices."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from ..backups.repositories import quick_repository
from ..backups.steps import back_up, configure
from ..common import wait_until
from ..compose.steps import home_project, service
from ..operations.steps import wait_for_problem
from ..projects.steps import project_volume
from .steps import (
    CRASH,
    PORT,
    ROUTE,
    TIMEOUT,
    TRIAL,
    define,
    get,
    open_shop,
    ordering,
    revisions,
    state,
)


def test_bad_release_is_undone_with_its_data_and_files_while_clients_wait(cluster):
    home, other, third = cluster.hosts
    keys = {"volumes": ["data:/data", "./conf:/conf"], "x-starling": {"route": [f"{ROUTE}:80"]}}
    home_project(cluster, "guarded").write({"conf/mode": "old"})
    project = open_shop(cluster, "guarded", **keys)
    for host in (home, third):
        wait_until("the route", lambda: get(host.address, "/cgi-bin/state"))  # noqa: B023
    assert state(other) == ["1", "1", "first"]

    ports = [f"{host.address}:{PORT}" for host in (home, other)]
    with ordering([*ports, home.address, third.address]) as orders:
        define(project, 2, **keys)
        project.compose("up", "-d", "--guard", TRIAL)
        orders.wait_for_more()
        # The project remembers the guard.
        define(project, 3, CRASH, **keys)
        project.write({"conf/mode": "new"})
        result = project.compose("up", "-d", check=False)
        orders.wait_for_more()

    assert (result.returncode, orders.errors) == (1, []), result.stderr
    assert "dropped the orders" in result.stderr
    serving, schema, *stored = state(other)
    assert (serving, schema) == ("2", "2")
    assert sorted(stored) == sorted(["first", *orders.acknowledged])
    assert project.sh("app", "cat /conf/mode") == "old"
    history = revisions(third, project)
    assert [bool(item["rejection"]) for item in history] == [False, False, True, False]
    assert history[-1]["source"] == {"kind": "guard", "to": 2}
    wait_for_problem(third, "update_failed", project.name)

    define(project, 4, **keys)
    project.compose("up", "-d")
    assert (state(other)[:2], project.sh("app", "cat /conf/mode")) == (["4", "4"], "new")


@pytest.mark.breadth
def test_health_checks_and_ports_decide_a_trial(cluster):
    project = open_shop(cluster, "watched")
    sick = {"test": ["CMD", "false"], "interval": "200ms", "retries": 2}
    for number, script, keys in [(2, "httpd", {"healthcheck": sick}), (3, "httpd -p 81", {})]:
        define(project, number, script, **keys)
        error = project.error("compose", "up", "-d", TRIAL, "--wait-timeout=4")
        assert (error["code"], state(cluster.first)) == ("update_rejected", ["1", "1", "first"])
    # A command can repeat a trial, whose failure may have had another cause.
    assert project.error("compose", "up", "-d")["code"] == "update_rejected"


def test_data_stays_if_a_client_could_not_be_held(cluster):
    home = cluster.first
    direct = {"target": 80, "published": PORT, "mode": "host"}
    project = open_shop(cluster, "open", ports=[direct])
    # It keeps the schema, takes an order, and then ends for good.
    script = "echo 1 >/data/schema; httpd; until grep -q late /data/orders; do sleep 0.1; done"
    define(project, 2, f"{script}; sleep 1; exit 1", ports=[direct], restart="no")
    with ThreadPoolExecutor(1) as pool:
        error = pool.submit(project.error, "compose", "up", "-d", "--guard", "--trial=10m")
        wait_until("the new release", lambda: state(home)[0] == "2", TIMEOUT)
        get(f"{home.address}:{PORT}", "/cgi-bin/order?late")
    assert (error.result()["code"], state(home)) == ("update_rejected", ["1", "1", "first", "late"])


def test_other_tasks_cannot_reach_a_release_on_trial(cluster):
    project = open_shop(cluster, "sealed")
    neighbour = home_project(cluster, "neighbour")
    # It notes each order that was acknowledged.
    order = "timeout 2 wget -qO- app/cgi-bin/order?$n && echo $n >>/tmp/acknowledged"
    loop = (
        f"touch /tmp/acknowledged; for n in $(seq 9999); do {order}; sleep 0.1; done >/dev/null &"
    )
    shared = {"default": {"external": True, "name": "sealed_default"}}
    neighbour.define({"client": service(loop + " :")}, networks=shared)
    neighbour.up()
    wait_until("an order", lambda: neighbour.sh("client", "cat /tmp/acknowledged"))
    define(project, 2, CRASH, restart="no")
    assert project.error("compose", "up", "-d", "--guard")["code"] == "update_rejected"
    assert set(neighbour.sh("client", "cat /tmp/acknowledged").split()) <= set(state(cluster.first))


@pytest.mark.breadth
def test_up_without_the_guard_reports_a_crash_and_data_needs_copies(cluster):
    project = home_project(cluster, "plain")
    define(project, 1)
    project.up()
    define(project, 2, "exit 1")
    assert project.error("compose", "up", "-d", "--guard")["code"] == "cannot_guard"
    assert state(cluster.first) == ["1", "1"]
    assert project.error("compose", "up", "-d")["code"] == "service_crashed"
    assert [item["state"] for item in revisions(cluster.first, project)] == ["applied", "failed"]


@pytest.mark.fresh_cluster
def test_commands_during_a_trial_keep_neither_the_release_nor_its_data(cluster):
    home, project = cluster.first, open_shop(cluster, "busy")
    volume = project_volume(cluster, project)
    spare = volume.wait_healthy().spare
    configure(home, quick_repository(home))
    define(project, 2, "rm /data/orders; sync -f /data; httpd")
    with ThreadPoolExecutor() as pool:
        error = pool.submit(project.error, "compose", "up", "-d", "--trial=10m")
        wait_until("the damage", lambda: project.sh("app", "test ! -e /data/orders; echo gone"))
        backup = pool.submit(back_up, home)
        down = pool.submit(spare.cli, "compose", "-p", project.name, "stop")
        home.cli("volume", "move", "-d", volume.name, spare.name)
        volume.wait_state(spare, "in-sync")
        assert not (backup.done() or down.done())
        home.cli("rm", "-f", f"{project.name}-app")
    assert error.result()["code"] == "update_rejected"
    backup.result(), down.result()
    project.compose("start")
    assert state(home) == ["1", "1", "first"]
