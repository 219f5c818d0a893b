"""The npm package mesos-framework, which sends no credentials and is strict about framing."""

import json

import pytest

from ..common import expect, wait_until
from .framework import Inbox, remove_after_test, start_program
from .mesos import Mesos

pytestmark = pytest.mark.breadth


def test_keeps_instances_running(mesos: Mesos) -> None:
    program = mesos.clients.programs / "npm_scheduler.js"
    process = start_program(mesos, mesos.clients.node, program, *mesos.nodes[0].mesos.split(":"))
    assert process.stdout
    inbox = Inbox(map(json.loads, process.stdout))
    framework_id = inbox.first("SUBSCRIBED")["framework_id"]["value"]
    remove_after_test(mesos, framework_id)

    def call(*method_and_arguments: str) -> None:
        print(json.dumps(method_and_arguments), file=process.stdin, flush=True)

    def agents(state: str) -> dict[str, str]:
        statuses = [it["status"] for it in inbox.all("UPDATE") if it["status"]["state"] == state]
        return {it["task_id"]["value"]: it["agent_id"]["value"] for it in statuses}

    # Only one instance fits on a node.
    inbox.wait("three running tasks", lambda: len(agents("TASK_RUNNING")) == 3)
    running = agents("TASK_RUNNING")
    expect("agents", set(running.values()), {node.id for node in mesos.nodes})

    task_id, agent_id = running.popitem()
    call("kill", task_id, agent_id)
    inbox.wait("a replacement", lambda: len(agents("TASK_RUNNING")) == 4)
    expect("killed tasks", agents("TASK_KILLED"), {task_id: agent_id})
    expect("errors", inbox.all("ERROR"), [])

    call("teardown")
    label = f"mesos.framework={framework_id}"
    wait_until("TEARDOWN to stop the tasks", lambda: not mesos.tasks(label))
