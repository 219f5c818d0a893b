"""Health checks and readiness checks of Marathon apps."""

import pytest

from ...common import run
from .client import FAST_CHECK, HTTP_CHECK, RANDOM_ID, page, serving, task_ids, wait_for

pytestmark = pytest.mark.breadth


def logging_server(directory):
    """Return a command that serves the directory and logs its requests there."""
    (directory / "requests").touch()
    (directory / "requests").chmod(0o666)
    return f"cd {directory}; {RANDOM_ID} >index.html; exec busybox httpd -fvvp $PORT0 2>>requests"


@pytest.mark.parametrize("failing", ["http", "command"])
def test_any_failing_health_check_replaces_the_task(marathon, directory, failing):
    for name in ("http", "command"):
        (directory / name).touch()
    checks = [
        {"protocol": "COMMAND", "command": f"test -e {directory}/command"},
        {"protocol": "TCP", "portIndex": 0},
        {"protocol": "HTTP", "portIndex": 0, "path": "/http"},
    ]
    checks = [{**check, **FAST_CHECK, "maxConsecutiveFailures": 1} for check in checks]
    marathon.create("/checked", cmd=logging_server(directory), healthChecks=checks)
    app = marathon.deployed("/checked", 1)
    assert app.tasks_healthy == 1
    assert [result.alive for result in app.tasks[0].health_check_results] == [True] * len(checks)
    process = page(app.tasks[0])
    (directory / failing).unlink()
    wait_for("a new process", lambda: (directory / "index.html").read_text().strip() != process)


def test_https_health_checks(marathon, directory):
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key"]
    run("openssl", "req", "-x509", *key, "-subj", "/CN=app", "-out", "cert", cwd=directory)
    (directory / "key").chmod(0o644)
    server = f"cd {directory}; exec openssl s_server -www -accept $PORT0 -cert cert -key key"
    protocols = {"/https": "HTTPS", "/mesos-https": "MESOS_HTTPS"}
    for app_id, protocol in protocols.items():
        marathon.create(app_id, cmd=server, healthChecks=[{**HTTP_CHECK, "protocol": protocol}])
    impatient = {"gracePeriodSeconds": 0, "timeoutSeconds": 1, "maxConsecutiveFailures": 0}
    check = {**HTTP_CHECK, **impatient, "protocol": "HTTPS"}
    marathon.create("/no-tls", cmd=serving("true"), healthChecks=[check])
    for app_id in protocols:
        assert marathon.deployed(app_id, 1).tasks_healthy == 1
    wait_for("an unhealthy task", lambda: marathon.client.get_app("/no-tls").tasks_unhealthy)


def test_deployment_waits_for_readiness(marathon, directory):
    marathon.create("/ready", cmd=serving("echo old"), portDefinitions=[{"port": 0, "name": "api"}])
    (old,) = marathon.deployed("/ready", 1).tasks
    # The task is ready when this file is gone, so status 200 must not count.
    (directory / "migrating").touch()
    check = {
        "name": "migrated",
        "portName": "api",
        "path": "/migrating",
        "intervalSeconds": 1,
        "httpStatusCodesForReady": [404],
    }
    marathon.update("/ready", cmd=logging_server(directory), readinessChecks=[check])
    wait_for("two checks", lambda: (directory / "requests").read_text().count("/migrating") >= 2)

    def results():
        return marathon.client.get_app("/ready", embed_readiness=True).readiness_check_results

    (result,) = wait_for("a readiness result", results)
    (new,) = task_ids(marathon.client.get_app("/ready")) - {old.id}
    assert (result["name"], result["taskId"], result["ready"]) == ("migrated", new, False)
    (deployment,) = marathon.client.list_deployments()
    assert deployment.current_actions[0].readiness_check_results == [result]
    assert page(old) == "old"

    (directory / "migrating").unlink()
    assert task_ids(marathon.deployed("/ready", 1)) == {new}
