"""Reconciliations and kills after a failover, and of task ids that were used twice."""

import pytest

from ..common import expect, wait_until
from ..common.hosts import partitioned, wait_for_members
from .framework import Raw
from .mesos import Mesos, Node
from .messages import task, value

pytestmark = pytest.mark.breadth

RECONCILED = "REASON_RECONCILIATION"


def start(framework: Raw, node: Node, *task_ids: str) -> None:
    framework.launch(node, *map(task, task_ids))
    for task_id in task_ids:
        wait_for(framework, node, task_id, "TASK_RUNNING")


def wait_for(framework: Raw, node: Node, task_id: str, state: str, **fields: str) -> None:
    """Unlike `status`, this allows the end of another task with the same id."""
    wanted = {"agent_id": value(node.id), "state": state, **fields}
    framework.inbox.wait(
        f"{wanted} of {task_id}",
        lambda: any(wanted.items() <= status.items() for status in framework.updates(task_id)),
    )


def wait_until_replicated(framework: Raw, node: Node, count: int) -> None:
    def listed() -> bool:
        tasks = node.listed("tasks", labels=f"mesos.framework={framework.id}")
        return [it["state"] for it in tasks] == ["running"] * count

    wait_until(f"{count} tasks at {node.name}", listed)


def kill_on(framework: Raw, node: Node, task_id: str) -> None:
    framework.call("KILL", {"task_id": value(task_id), "agent_id": value(node.id)})
    wait_for(framework, node, task_id, "TASK_KILLED")


def test_ids_of_lost_tasks_are_reused(mesos: Mesos) -> None:
    first, second, third = mesos.nodes
    old, task_ids = Raw(mesos, first), ["old-killed", "new-killed", "both-killed"]
    start(old, third, *task_ids)
    wait_until_replicated(old, second, 3)
    with partitioned(third):
        for task_id in task_ids:
            old.status(task_id, "TASK_LOST")
        start(old, second, *task_ids)
        new = old.resubscribe(second)
        kill_on(new, second, "new-killed")
        new.reconcile("old-killed")
        wait_for(new, second, "old-killed", "TASK_RUNNING", reason=RECONCILED)
        new.inbox.first("FAILURE")
        expect("states", {it["state"] for it in new.updates("old-killed")}, {"TASK_RUNNING"})
    wait_for_members(mesos.nodes)

    for task_id in task_ids:
        wait_for(new, third, task_id, "TASK_RUNNING", reason="REASON_AGENT_REREGISTERED")
    kill_on(new, third, "old-killed")
    new.kill("both-killed")
    for node in (second, third):
        wait_for(new, node, "both-killed", "TASK_KILLED")
        expect(f"processes on {node.name}", len(node.processes("sleep", "1000")), 1)


def test_id_is_reused_before_its_end_is_acknowledged(mesos: Mesos) -> None:
    first, second, third = mesos.nodes
    old = Raw(mesos, first, acknowledge=False)
    old.launch(second, task("t", "true"))
    for state in ("TASK_STARTING", "TASK_RUNNING"):
        old.acknowledge(old.status("t", state))
    old.status("t", "TASK_FINISHED")
    old.launch(third, task("t"))
    wait_for(old, third, "t", "TASK_STARTING")
    new = old.resubscribe(second)
    new.kill("t")
    wait_for(new, third, "t", "TASK_KILLED")


@pytest.mark.destroys_cluster
def test_answers_come_from_the_node_of_the_task(mesos: Mesos) -> None:
    first, second, third = mesos.nodes
    # Failure detection then takes much longer than the partition lasts.
    first.cli("network", "configure", "--metered")
    old = Raw(mesos, first)
    start(old, second, "local")
    start(old, third, "ended")
    wait_until_replicated(old, second, 2)

    unreplicated = ["implicit", "explicit", "with-agent", "killed", "reused"]
    with partitioned(second):
        old.kill("ended")
        old.status("ended", "TASK_KILLED")
        start(old, third, *unreplicated)
        old.subscription.disconnect()

        new = old.resubscribe(second)
        new.reconcile()
        new.reconcile("explicit", "unknown")
        named = {"task_id": value("with-agent"), "agent_id": value(third.id)}
        new.call("RECONCILE", {"tasks": [named]})
        new.kill("killed")
        new.status("local", "TASK_RUNNING", reason=RECONCILED)
        new.call("KILL", {"task_id": value("reused"), "agent_id": value(third.id)})
        start(new, second, "reused")

    wait_for(new, third, "reused", "TASK_KILLED")
    expect("tasks on the second node", len(second.processes("sleep", "1000")), 2)
    new.status("killed", "TASK_KILLED")
    new.status("unknown", "TASK_LOST", reason=RECONCILED)
    for task_id, answers in {"implicit": 1, "explicit": 2, "with-agent": 2, "ended": 0}.items():
        states = [it["state"] for it in new.updates(task_id) if it.get("reason") == RECONCILED]
        expect(f"answers about {task_id}", states, ["TASK_RUNNING"] * answers)
