"""Marathon tasks that fail or become unreachable: backoff, reports and replacement."""

import pytest

from ...common.hosts import partitioned, wait_for_members
from .client import CONTAINER, RANDOM_ID, pages, pages_by_task, serving, task_ids, wait_for

LONG_DELAY_SECONDS = 200


@pytest.mark.breadth
def test_backoff_grows_to_its_limit(marathon, directory):
    log = directory / "starts"
    log.touch()
    log.chmod(0o666)
    backoff = {"backoffSeconds": 1, "backoffFactor": LONG_DELAY_SECONDS, "maxLaunchDelaySeconds": 2}
    marathon.create("/crashing", cmd=f"date +%s.%N >>{log}; exit 1", **backoff)
    # Without the limit, the third start would come after the timeout.
    wait_for("three starts", lambda: len(log.read_text().split()) >= 3)
    first, second, third, *_ = map(float, log.read_text().split())
    assert second - first >= 1
    assert third - second >= 2


@pytest.mark.breadth
def test_last_task_failure_and_resetting_the_delay(mesos, marathon, directory):
    client, host = marathon.client, mesos.nodes[2].address
    failed = directory / "failed"
    fail_once = f"[ -e {failed} ] || {{ echo $MESOS_TASK_ID >{failed}; exit 42; }}"
    created = marathon.create(
        "/delayed",
        cmd=f"{fail_once}; {serving('echo recovered')}",
        constraints=[["hostname", "CLUSTER", host]],
        backoffSeconds=LONG_DELAY_SECONDS,
    )
    failure = wait_for("a failure", lambda: client.get_app("/delayed").last_task_failure)
    assert (failure.app_id, failure.state, failure.host) == ("/delayed", "TASK_FAILED", host)
    assert (failure.task_id, failure.version) == (failed.read_text().strip(), created.version)
    assert failure.timestamp
    assert "42" in failure.message
    (queued,) = wait_for("a queue entry", client.list_queue)
    assert LONG_DELAY_SECONDS / 2 < queued.delay.time_left_seconds <= LONG_DELAY_SECONDS
    assert not queued.delay.overdue

    client.reset_delay("/delayed")
    assert pages(marathon.deployed("/delayed", 1)) == ["recovered"]
    assert client.list_queue() == []
    (listed,) = client.list_apps(embed_last_task_failure=True)
    assert listed.last_task_failure.task_id == failure.task_id


@pytest.mark.breadth
def test_killed_task_is_no_failure(marathon):
    marathon.create("/killed", backoffSeconds=LONG_DELAY_SECONDS)
    app = marathon.deployed("/killed", 1)
    assert marathon.replace_task(app, app.tasks[0].id).last_task_failure is None
    marathon.client.kill_tasks("/killed", scale=True)
    assert marathon.deployed("/killed", 0).last_task_failure is None


def test_only_volumes_outlast_a_task(marathon):
    """The volume is inside the sandbox. Each task adds a row to it, and the first one crashes."""
    files = "/rows rows data/rows"
    start = f"cd $MESOS_SANDBOX; echo row | tee -a {files}; mkdir data/crashed && exit 1"
    volumes = [{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]
    marathon.create(
        "/clean",
        cmd=f"{start}; {serving(f'grep -hc row {files}')}",
        container={**CONTAINER, "volumes": volumes},
    )
    wait_for("the crash", lambda: marathon.client.get_app("/clean").last_task_failure)
    assert pages(marathon.deployed("/clean", 1)) == ["1\n1\n2"]
    marathon.update("/clean", env={"RELEASE": "two"})
    assert pages(marathon.deployed("/clean", 1)) == ["1\n1\n3"]


def test_unreachable_tasks(cluster, mesos, marathon):
    *others, isolated = mesos.nodes
    with cluster.cordoned(*others):
        marathon.create("/waiting", cmd=serving(RANDOM_ID), unreachableStrategy="disabled")
        marathon.create("/control")
        before = pages_by_task(marathon.deployed("/waiting", 1))
        marathon.deployed("/control", 1)
    with partitioned(isolated):
        wait_for("a failover", lambda: marathon.running_task("/control").host != isolated.address)
        # A task that was replaced is not listed, and does not hold up a deployment.
        marathon.update("/control", env={"RELEASE": "two"})
        marathon.deployed("/control", 1)
        app = marathon.client.get_app("/waiting")
        assert task_ids(app) == set(before)
        assert app.tasks[0].state == "TASK_UNREACHABLE"
        # It may still run, so it does hold up the deletion.
        deletion = marathon.client.delete_app("/control")["deploymentId"]
        wait_for("the replacement to end", lambda: len(mesos.tasks("marathon.id=/control")) <= 1)
        assert deletion in [deployment.id for deployment in marathon.client.list_deployments()]
    wait_for_members(mesos.nodes)
    wait_for("the deletion", lambda: not marathon.client.list_deployments())
    assert pages_by_task(marathon.deployed("/waiting", 1)) == before
