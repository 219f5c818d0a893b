"""mesos-go with its default protobuf codec, as a scheduler and as a custom executor."""

import json
from base64 import b64decode

import pytest

from ...common import wait_until
from ...common.hosts import wait_for_members
from ..framework import Inbox, MesosGo, Raw, go_client, remove_after_test, start_program
from ..mesos import CPUS, MEMORY_MIB, RACKS, Mesos
from ..messages import amount, encode, environment, on_agent, ports, resources, task, value
from ..test_pymesos import EXECUTOR, EXECUTOR_DATA, executor_task
from ..wire import TIMEOUT, Json

pytestmark = pytest.mark.breadth

ALL_BYTES = bytes(range(256))
BATCH_TASKS = 6


def go_task(mesos: Mesos, task_id: str, data: bytes = b"task", **variables: object) -> Json:
    command = value(f"exec {go_client(mesos)} executor") | {"environment": environment(**variables)}
    executor = {
        "executor_id": EXECUTOR,
        "data": encode(EXECUTOR_DATA),
        "command": command,
        "resources": resources(),
    }
    return task(task_id, None, executor=executor, data=encode(data))


def test_command_tasks_on_all_nodes(mesos: Mesos) -> None:
    framework = MesosGo(mesos, mesos.nodes[1])
    command = {"value": "echo $WORD $(hostname)", "environment": environment(WORD="grüße")}
    for node, rack in zip(mesos.nodes, RACKS, strict=True):
        offer = framework.whole_offer(node)
        assert (amount(offer, "mem"), ports(offer)) == (MEMORY_MIB, list(range(31000, 32000)))
        attributes = {entry["name"]: entry["text"]["value"] for entry in offer["attributes"]}
        assert attributes == {"name": node.name, "rack": rack}
        framework.launch(node, task(node.name, command))
    for node in mesos.nodes:
        assert framework.result(node.name) == f"grüße {node.name}\n"
        assert framework.states(node.name) == ["TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"]


def test_errors_reconciliation_and_rescinded_offers(mesos: Mesos) -> None:
    """The library refuses an event that lacks a required field."""
    framework, node = MesosGo(mesos, mesos.nodes[0]), mesos.nodes[1]
    framework.launch(node, task("too large", resources=resources(cpus=CPUS + 1)))
    framework.status("too large", "TASK_ERROR", reason="REASON_TASK_INVALID")
    framework.reconcile("unknown")
    framework.status("unknown", "TASK_LOST", reason="REASON_RECONCILIATION", uuid=None)

    offer = framework.offer(node)
    mesos.cleanup.callback(node.cli, "node", "uncordon", node.name)
    node.cli("node", "cordon", node.name)
    framework.inbox.wait("RESCIND", lambda: offer["id"]["value"] in framework.rescinded())
    Raw(mesos, mesos.nodes[0], id=value(framework.id))
    framework.inbox.first("ERROR")


@pytest.mark.parametrize(
    ("scheduler", "hosted_task", "answer"),
    [
        pytest.param(MesosGo, go_task, ALL_BYTES, id="protobuf-protobuf"),
        pytest.param(Raw, go_task, ALL_BYTES, id="json-protobuf"),
        pytest.param(MesosGo, executor_task, ALL_BYTES[::-1], id="protobuf-json"),
    ],
)
def test_data_between_scheduler_and_executor(mesos: Mesos, scheduler, hosted_task, answer) -> None:
    framework, node = scheduler(mesos, mesos.nodes[0]), mesos.nodes[1]
    # The large one has more bytes than a request may have values.
    for task_id, data in {"small": b"\xff", "large": ALL_BYTES * 2000}.items():
        framework.launch(node, hosted_task(mesos, task_id, data))
        status = framework.status(task_id, "TASK_RUNNING", executor_id=EXECUTOR)
        assert b64decode(status["data"]).rpartition(b"|")[0] == EXECUTOR_DATA + b"|" + data

    executor = {"agent_id": value(node.id), "executor_id": EXECUTOR}
    framework.call("MESSAGE", {**executor, "data": encode(ALL_BYTES)})
    assert framework.inbox.first("MESSAGE") == {**executor, "data": encode(answer)}
    framework.kill("small")
    framework.status("small", "TASK_KILLED", source="SOURCE_EXECUTOR")


def test_executor_group_acknowledgement_and_shutdown(mesos: Mesos) -> None:
    framework, node = MesosGo(mesos, mesos.nodes[0], checkpoint=True), mesos.nodes[2]
    offer, member = framework.offer(node), go_task(mesos, "member")
    executor = {**member.pop("executor"), "type": "CUSTOM", "framework_id": value(framework.id)}
    group = {"executor": executor, "task_group": {"tasks": on_agent(offer, member)}}
    framework.accept(offer, {"type": "LAUNCH_GROUP", "launch_group": group})
    uuid = b64decode(framework.status("member", "TASK_RUNNING")["uuid"])
    wait_until("ACKNOWLEDGED", lambda: uuid.hex() in framework.executor_output(node), TIMEOUT)

    framework.call("SHUTDOWN", {"agent_id": value(node.id), "executor_id": EXECUTOR})
    assert framework.inbox.first("FAILURE")["executor_id"] == EXECUTOR
    framework.final_status("member")
    assert framework.executor_output(node).endswith("shutting down\n")


def test_batch_finishes_after_its_peer_is_killed(mesos: Mesos) -> None:
    """No task can finish before the peer is killed, and the peer returns only after the last."""
    peer, *survivors = reversed(mesos.nodes)
    release = mesos.scratch / "batch-release"
    tasks = [go_task(mesos, f"t{n}", bytes([n]), RELEASE=release) for n in range(BATCH_TASKS)]
    info = json.dumps({"user": "root", "name": "batch", "failover_timeout": 600})
    peers = ",".join(node.mesos for node in (peer, *survivors))
    argv = [go_client(mesos), "batch", info, peers, *map(json.dumps, tasks)]
    process = start_program(mesos, *argv, TOKEN=mesos.token)
    inbox = Inbox(map(json.loads, process.stdout))
    framework_id = inbox.first("SUBSCRIBED")["framework_id"]
    remove_after_test(mesos, framework_id["value"])

    def tasks_in(state: str) -> dict[str, Json]:
        statuses = [update["status"] for update in inbox.all("UPDATE")]
        matching = [status for status in statuses if status["state"] == state and "uuid" in status]
        return {status["task_id"]["value"]: status for status in matching}

    inbox.wait("three running tasks", lambda: len(tasks_in("TASK_RUNNING")) == 3)
    first = {status["agent_id"]["value"]: name for name, status in tasks_in("TASK_RUNNING").items()}
    assert set(first) == {node.id for node in mesos.nodes}

    peer.crash_agent()
    mesos.cleanup.callback(wait_for_members, mesos.nodes)
    mesos.cleanup.callback(peer.up)
    release.touch()
    inbox.wait("the scheduler to exit", lambda: inbox.ended)
    assert process.wait(TIMEOUT) == 0

    _, resubscribed = inbox.all("SUBSCRIBED")
    assert resubscribed["framework_id"] == framework_id
    assert resubscribed["master_info"]["hostname"] == survivors[0].address
    finished = tasks_in("TASK_FINISHED")
    results = sorted(b64decode(status["data"]) for status in finished.values())
    assert results == [bytes([number]) for number in range(BATCH_TASKS)]
    for node in survivors:
        assert finished[first[node.id]]["agent_id"] == value(node.id)
