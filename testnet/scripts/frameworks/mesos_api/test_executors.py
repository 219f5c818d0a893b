"""What a node does with the tasks and updates of a running custom executor."""

from base64 import b64decode
from functools import partial

import pytest

from ...volumes.steps import eventually
from ..framework import Pymesos, Raw
from ..messages import encode, value
from ..test_pymesos import EXECUTOR, executor_task, send

pytestmark = pytest.mark.breadth


def test_backlog_of_updates_survives_a_failover(mesos):
    node = mesos.nodes[1]
    first = Raw(mesos, mesos.nodes[0], acknowledge=False, failover_timeout=60)
    first.launch(node, executor_task(mesos, "t"))
    first.status("t", "TASK_RUNNING")
    target = {"agent_id": value(node.id), "executor_id": EXECUTOR}
    first.call("MESSAGE", target | {"data": encode(b"count t 100")})
    first.inbox.first("MESSAGE")

    second = Raw(mesos, mesos.nodes[2], id=value(first.id))
    second.status("t", "TASK_RUNNING", data=encode(b"99"))
    _start, *numbers = dict.fromkeys(status["data"] for status in second.updates("t"))
    assert [int(b64decode(number)) for number in numbers] == list(range(100))


def test_executor_id_with_another_command(mesos):
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[1]
    framework.launch(node, executor_task(mesos, "old"))
    framework.status("old", "TASK_RUNNING")
    changed = executor_task(mesos, "new")
    changed["executor"]["command"]["value"] += " --upgraded"
    framework.launch(node, changed)
    framework.status("new", "TASK_ERROR", reason="REASON_TASK_INVALID")


def test_tasks_endpoint_has_the_final_update(mesos):
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[1]
    framework.launch(node, executor_task(mesos, "t"))
    framework.status("t", "TASK_RUNNING")
    send(framework, node, b"lose t mislaid")
    final = {"state": "TASK_LOST", "message": "mislaid", "source": "SOURCE_EXECUTOR"}
    framework.status("t", **final)

    def listed(reader):
        return [
            (task["state"], {key: status.get(key) for key in final})
            for task in mesos.get(reader, f"/tasks?framework_id={framework.id}")["tasks"]
            for status in task["statuses"][-1:]
        ]

    for reader in mesos.nodes:
        eventually(f"/tasks of {reader.name}", partial(listed, reader), [("TASK_LOST", final)])
