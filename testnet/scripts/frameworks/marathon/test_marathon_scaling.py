"""Which processes and volumes survive when a Marathon app is scaled or updated."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from ..mesos import IMAGE
from .client import (
    BRIDGE,
    CONTAINER,
    HTTP_CHECK,
    RANDOM_ID,
    page,
    pages,
    pages_by_task,
    serving,
    wait_for,
)

MAPPINGS = [{"containerPort": 80, "hostPort": 0, "name": "http"}]
ROUND_TRIPS = {
    "defaults": {"cmd": serving(RANDOM_ID)},
    "process": {
        "cmd": serving(RANDOM_ID),
        "ports": [0, 0],
        "labels": {"tier": "front"},
        "healthChecks": [HTTP_CHECK],
        "backoffSeconds": 5,
        "acceptedResourceRoles": ["slave_public"],
    },
    "container": {
        "cmd": serving(RANDOM_ID, 80),
        "networks": BRIDGE,
        "container": {**CONTAINER, "portMappings": MAPPINGS},
    },
    "legacy_container": {
        "cmd": serving(RANDOM_ID, 80),
        "container": {"docker": {"image": IMAGE, "network": "BRIDGE", "portMappings": MAPPINGS}},
    },
}


def without(tasks, *task_ids):
    return {task_id: text for task_id, text in tasks.items() if task_id not in task_ids}


def start_in_order(marathon, app_id, instances, **fields):
    """Add one task at a time, and return the pages by task id, oldest first."""
    marathon.create(app_id, **{"cmd": serving(RANDOM_ID), **fields})
    tasks = pages_by_task(marathon.deployed(app_id, 1))
    for count in range(2, instances + 1):
        tasks |= pages_by_task(marathon.scale(app_id, count))
    return tasks


@pytest.mark.breadth
@pytest.mark.parametrize("form", ROUND_TRIPS)
def test_get_then_put_restarts_nothing(marathon, directory, directory_url, form):
    (directory / "file").touch()
    # The client adds defaults when it sends the app back, so create the app without it.
    marathon.post("/same", uris=[f"{directory_url}/file"], **ROUND_TRIPS[form])
    before = pages_by_task(marathon.deployed("/same", 1))

    definition = marathon.send("GET", "/v2/apps/same").json()["app"]
    # A PUT with a version is a rollback.
    del definition["version"]
    response = marathon.send("PUT", "/v2/apps/same", definition)
    assert response.status_code == 200, response.text
    assert pages_by_task(marathon.deployed("/same", 1)) == before

    marathon.client.update_app("/same", marathon.client.get_app("/same"))
    assert pages_by_task(marathon.deployed("/same", 1)) == before


@pytest.mark.breadth
def test_scaling_keeps_processes_and_a_label_change_replaces_them(marathon):
    def changed_at(app):
        return app.version_info.last_config_change_at, app.version_info.last_scaling_at

    script = f"echo $MARATHON_APP_LABEL_TIER $MARATHON_APP_VERSION; {RANDOM_ID}"
    marathon.create("/labelled", cmd=serving(script), labels={"tier": "one"})
    app = marathon.deployed("/labelled", 1)
    before, created = pages_by_task(app), datetime.fromisoformat(app.version)
    assert changed_at(app) == (created, created)

    app = marathon.scale("/labelled", 2)
    assert before.items() < pages_by_task(app).items()
    assert changed_at(app) == (created, datetime.fromisoformat(app.version))

    version = marathon.update("/labelled", labels={"tier": "two"})["version"]
    app = marathon.deployed("/labelled", 2)
    assert [text.split()[:2] for text in pages(app)] == [["two", version]] * 2
    assert changed_at(app) == (datetime.fromisoformat(version),) * 2


@pytest.mark.breadth
def test_oldest_first(marathon):
    first, second, _ = start_in_order(marathon, "/aged", 3, killSelection="OLDEST_FIRST")
    # After this, the oldest task has neither the lowest nor the highest replica number.
    before = pages_by_task(marathon.replace_task(marathon.deployed("/aged", 3), first))
    assert pages_by_task(marathon.scale("/aged", 2)) == without(before, second)


@pytest.mark.breadth
def test_kill_and_scale_keeps_other_processes(mesos, marathon):
    before = start_in_order(marathon, "/shrunk", 5)
    first, second, third, fourth, _ = before
    assert marathon.client.kill_given_tasks([first, third], scale=True)
    app = marathon.deployed("/shrunk", 3)
    assert pages_by_task(app) == without(before, first, third)

    marathon.client.update_app("/shrunk", app)
    assert pages_by_task(marathon.deployed("/shrunk", 3)) == without(before, first, third)

    mesos.cli("scale", "shrunk=2")
    kept = {task_id: before[task_id] for task_id in (second, fourth)}
    assert pages_by_task(marathon.deployed("/shrunk", 2)) == kept
    mesos.cli("scale", "shrunk=3")
    assert pages_by_task(marathon.deployed("/shrunk", 3)).items() > kept.items()


def test_kill_and_scale_keeps_volumes(mesos, marathon, directory):
    def replicas():
        return sorted(task["task"] for task in mesos.tasks("marathon.id=/stored"))

    def releases_by_volume(instances):
        return dict(text.split()[:2] for text in pages(marathon.deployed("/stored", instances)))

    script = f"[ -e /data/id ] || {RANDOM_ID} >/data/id; cat /data/id; echo $RELEASE; {RANDOM_ID}"
    volumes = [
        {"containerPath": "data", "persistent": {"size": 1}},
        {"containerPath": "/data", "hostPath": "data"},
    ]
    fields = {"container": {**CONTAINER, "volumes": volumes}, "env": {"RELEASE": "one"}}
    before = start_in_order(marathon, "/stored", 2, cmd=serving(script), **fields)
    victim, _ = before
    removed, kept = (text.split()[0] for text in before.values())
    # This version has one instance, which was the victim.
    first_version = marathon.client.list_versions("/stored")[-1]

    marathon.client.kill_task("/stored", victim, scale=True)
    assert pages_by_task(marathon.deployed("/stored", 1)) == without(before, victim)
    marathon.update("/stored", env={"RELEASE": "two"})
    assert releases_by_volume(1) == {kept: "two"}
    marathon.client.rollback_app("/stored", first_version)
    assert releases_by_volume(1) == {kept: "one"}
    mesos.cli("rollout", "undo", "stored")
    assert releases_by_volume(1) == {kept: "two"}
    assert replicas() == ["stored.2"]

    survivor = pages_by_task(marathon.deployed("/stored", 1))
    assert pages_by_task(marathon.scale("/stored", 2)).items() > survivor.items()
    assert releases_by_volume(2) == {kept: "two", removed: "two"}
    assert replicas() == ["stored.1", "stored.2"]

    # The replica that was removed does not take the place of the other after a suspension.
    marathon.scale("/stored", 0)
    marathon.scale("/stored", 1)
    assert releases_by_volume(1) == {kept: "two"}

    file = directory / "app.json"
    file.write_text(json.dumps(marathon.send("GET", "/v2/apps/stored").json()["app"]))
    mesos.cli("stop", "stored")
    mesos.cli("deploy", file)
    assert releases_by_volume(1) == {kept: "two"}


def test_volumes_of_a_plain_process(mesos, marathon):
    def starts():
        # The client cannot parse an app with a secret volume.
        wait_for("the deployment", lambda: not marathon.client.list_deployments())
        return page(marathon.running_task("/plain")).split()

    mesos.cli("secret", "create", "plain_word", "-", stdin="row\n")
    volumes = [
        {"containerPath": "data", "mode": "RW", "persistent": {"size": 1}},
        {"containerPath": "conf/word", "secret": "word"},
    ]
    check = {"protocol": "COMMAND", "command": {"value": "test -s data/rows"}, "intervalSeconds": 1}
    marathon.post(
        "/plain",
        cmd=serving("cat $MESOS_SANDBOX/conf/word >>data/rows; chmod 600 data/rows; cat data/rows"),
        container={"type": "MESOS", "volumes": volumes},
        secrets={"word": {"source": "plain/word"}},
        healthChecks=[check],
    )
    assert starts() == ["row"]
    assert marathon.send("POST", "/v2/apps/plain/restart").ok
    assert starts() == ["row"] * 2
    container = {**CONTAINER, "type": "MESOS", "volumes": volumes}
    assert marathon.send("PUT", "/v2/apps/plain", {"container": container}).ok
    assert starts() == ["row"] * 3

    moved = {**container, "volumes": [{**volumes[0], "containerPath": "other"}]}
    for change in (moved, CONTAINER):
        assert marathon.send("PUT", "/v2/apps/plain", {"container": change}).status_code == 422
    assert starts() == ["row"] * 3


@pytest.mark.breadth
def test_concurrent_forced_kills(marathon):
    before = start_in_order(marathon, "/racing", 4)
    victims = list(before)[:3]
    paths = [f"/v2/apps/racing/tasks/{task}?scale=true&force=true" for task in victims]
    with ThreadPoolExecutor() as pool:
        assert all(reply.ok for reply in pool.map(marathon.send, ["DELETE"] * 3, paths))
    assert pages_by_task(marathon.deployed("/racing", 1)) == without(before, *victims)
