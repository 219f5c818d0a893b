"""Fields that have no effect get a warning. Fields that Marathon lacks are refused."""

import json
import re

import pytest

from ..mesos import IMAGE
from .client import CONTAINER, DEFAULTS, page, pages, serving

pytestmark = pytest.mark.breadth

IGNORED = {
    "acceptedResourceRoles": ["slave_public"],
    "role": "shop",
    "executor": "/no/such/executor",
    "unreachableStrategy": {"inactiveAfterSeconds": 300, "expungeAfterSeconds": 600},
}


def assert_warnings(response, names):
    """Compare the warnings with field names. A warning may give the field's whole path."""
    paths = re.findall(r'299 - "([^:"]+): ', response.headers.get("Warning", ""))
    parts = [set(re.findall(r"\w+", path)) for path in paths]
    assert set(names) <= set().union(*parts), paths
    assert all(part & set(names) for part in parts), paths


def test_ignored_fields(marathon):
    response = marathon.post("/ignored", cmd=serving("echo ran"), **IGNORED)
    assert_warnings(response, IGNORED)
    assert {name: response.json()[name] for name in IGNORED} == IGNORED
    assert pages(marathon.deployed("/ignored", 1)) == ["ran"]


def test_ignored_fields_that_the_client_lacks(mesos, marathon):
    mesos.cli("secret", "create", "pull_config", "-", stdin="{}")
    fields = {
        "executorResources": {"cpus": 1000, "mem": 32, "disk": 10},
        "check": {"exec": {"command": {"shell": "false"}}, "intervalSeconds": 1},
    }
    docker = {
        "image": IMAGE,
        "pullConfig": {"secret": "registry"},
        "parameters": [{"key": "lxc-conf", "value": "a=b"}, {"key": "env", "value": "KNOWN=set"}],
    }
    response = marathon.post(
        "/ignored",
        cmd=serving("echo $KNOWN"),
        container={"docker": docker},
        secrets={"registry": {"source": "/pull/config"}},
        **fields,
    )
    assert_warnings(response, [*fields, "pullConfig", "parameters"])
    assert page(marathon.running_task("/ignored")) == "set"
    app = marathon.send("GET", "/v2/apps/ignored").json()["app"]
    assert {name: app[name] for name in fields} == fields
    assert {name: app["container"]["docker"][name] for name in docker} == docker


def test_updates_and_groups_warn(marathon):
    assert_warnings(marathon.post("/updated", instances=0), [])
    app = {**DEFAULTS, "instances": 0, "role": "shop"}
    for method, path, body in [
        ("PUT", "/v2/apps/updated?force=true", {"role": "shop"}),
        ("PUT", "/v2/apps", [{"id": "/listed", **app}]),
        ("POST", "/v2/groups", {"id": "/warned", "apps": [{"id": "member", **app}]}),
    ]:
        response = marathon.send(method, path, body)
        assert response.ok, response.text
        assert_warnings(response, ["role"])


def test_deploy_warns_on_stderr(mesos, marathon, directory):
    file = directory / "app.json"
    file.write_text(json.dumps({**DEFAULTS, **IGNORED, "id": "/file", "cmd": serving("echo ran")}))
    result = mesos.cli("deploy", file)
    for name in IGNORED:
        assert name in result.stderr
        assert name not in result.stdout
    assert pages(marathon.deployed("/file", 1)) == ["ran"]


def test_unknown_fields_are_refused(marathon):
    for fields in [
        {"misspelled": 1},
        {"container": {**CONTAINER, "misspelled": 1}},
        {"healthChecks": [{"misspelled": 1}]},
        {"resourceLimits": {"misspelled": 1}},
    ]:
        response = marathon.send("POST", "/v2/apps", {"id": "/unknown", **DEFAULTS, **fields})
        assert response.status_code == 422
        assert "misspelled" in response.text
    assert marathon.app_ids() == []
