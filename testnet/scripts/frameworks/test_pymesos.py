"""pymesos, as a scheduler and as a custom executor."""

import json
import shlex
from base64 import b64decode

import pytest

from ..common import expect, run, wait_until
from ..common.hosts import wait_for_members
from .framework import Pymesos
from .install import PYTHON
from .mesos import Mesos, Node
from .messages import encode, resources, task, value
from .wire import Json

EXECUTOR = value("worker")
EXECUTOR_DATA = b"\x00executor\xff"


def executor_task(mesos: Mesos, task_id: str, data: bytes = b"task") -> Json:
    program = mesos.clients.programs / "pymesos_executor.py"
    variables = [{"name": "PYTHONPATH", "value": str(mesos.clients.python_path)}]
    executor = {
        "executor_id": EXECUTOR,
        "data": encode(EXECUTOR_DATA),
        "command": {"value": f"exec {PYTHON} {program}", "environment": {"variables": variables}},
        "resources": resources(cpus=0.5, mem=128),
    }
    return task(task_id, None, executor=executor, data=encode(data))


def send(framework: Pymesos, node: Node, data: bytes) -> None:
    framework.driver("sendFrameworkMessage", EXECUTOR, value(node.id), encode(data))


def ask(framework: Pymesos, node: Node, data: bytes) -> bytes:
    """Send a message to the executor and return its answer."""
    seen = len(framework.inbox.all("MESSAGE"))
    send(framework, node, data)
    answer = framework.inbox.wait("an answer", lambda: framework.inbox.all("MESSAGE")[seen:])[0]
    expect("sender", (answer["executor_id"], answer["agent_id"]), (EXECUTOR, value(node.id)))
    return b64decode(answer["data"])


def test_command_tasks_on_all_nodes(mesos: Mesos) -> None:
    framework = Pymesos(mesos, mesos.nodes[2].mesos)
    for node in mesos.nodes:
        hello = task(f"hello:{node.name}", 'echo "$MESOS_TASK_ID on $(hostname)"')
        framework.launch(node, hello, task(f"fail {node.name}", "exit 7"))
    for node in mesos.nodes:
        hello_id = f"hello:{node.name}"
        expect("agent", framework.status(hello_id, "TASK_FINISHED")["agent_id"], value(node.id))
        states = ["TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"]
        expect("states", framework.states(hello_id), states)
        expect("output", framework.output(hello_id), f"{hello_id} on {node.name}\n")
        framework.status(f"fail {node.name}", "TASK_FAILED", message="Command exited with status 7")

    framework.launch(mesos.nodes[0], task("sleeper"))
    framework.status("sleeper", "TASK_RUNNING")
    framework.driver("stop")
    framework.native_task("sleeper", ended=True)


def test_executor_data_messages_and_kill(mesos: Mesos) -> None:
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[1]
    payloads = {"small": b"\x01\n\xfe", "large": b"0123456789" * 60_000}
    pids = set()
    for task_id, payload in payloads.items():
        framework.launch(node, executor_task(mesos, task_id, payload))
        status = framework.status(task_id, "TASK_RUNNING", executor_id=EXECUTOR)
        executor_data, task_data, pid = b64decode(status["data"]).split(b"|")
        expect("executor data", executor_data, EXECUTOR_DATA)
        expect("task data is unchanged", task_data == payload, True)
        expect("node in ps", framework.native_task(task_id)["node_name"], node.name)
        pids.add(pid)
    expect("executor processes", len(pids), 1)
    expect("answer", ask(framework, node, b"\x00ping\xff"), b"\xffgnip\x00")

    framework.driver("killTask", value("small"))
    framework.status("small", "TASK_KILLED", data=encode(b"killed by the executor"))
    send(framework, node, b"finish large")
    framework.status("large", "TASK_FINISHED")
    for task_id in payloads:
        framework.native_task(task_id, ended=True)
    expect("answer of the idle executor", ask(framework, node, b"idle"), b"eldi")


def test_executor_shutdown(mesos: Mesos) -> None:
    # Without checkpointing, pymesos also calls `shutdown` when its connection closes.
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos, checkpoint=True), mesos.nodes[2]
    framework.launch(node, executor_task(mesos, "t"))
    framework.status("t", "TASK_RUNNING")
    # The driver has no method for this call.
    shutdown = {"executor_id": EXECUTOR, "agent_id": value(node.id)}
    call = {"type": "SHUTDOWN", "framework_id": value(framework.id), "shutdown": shutdown}
    framework.driver("_send", call)
    expect("executor", framework.inbox.first("FAILURE")["executor_id"], EXECUTOR)
    framework.final_status("t")

    def executors() -> list[Json]:
        ended = mesos.tasks(f"mesos.framework={framework.id}", ended=True)
        return [it for it in ended if "mesos.task" not in it["labels"]]

    job = wait_until("the executor's job to end", executors)[0]["job"]
    expect("executor output", mesos.cli("logs", job).stdout, "shutting down\n")
    framework.whole_offer(node)


@pytest.mark.breadth
def test_executor_exit(mesos: Mesos) -> None:
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[0]
    framework.launch(node, executor_task(mesos, "first"))
    framework.status("first", "TASK_RUNNING")
    send(framework, node, b"exit 3")
    reason = "REASON_EXECUTOR_TERMINATED"
    framework.status("first", "TASK_FAILED", reason=reason, source="SOURCE_AGENT")
    failure = {"executor_id": EXECUTOR, "agent_id": value(node.id), "status": 3 << 8}
    expect("FAILURE", framework.inbox.first("FAILURE"), failure)

    framework.launch(node, executor_task(mesos, "second"))
    framework.status("second", "TASK_RUNNING")


def test_only_the_executor_may_use_its_endpoint(mesos: Mesos) -> None:
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[1]
    framework.launch(node, executor_task(mesos, "real"))
    framework.status("real", "TASK_RUNNING")
    endpoint = ask(framework, node, b"endpoint").decode()

    status = {"task_id": value("real"), "state": "TASK_FAILED", "uuid": encode(bytes(16))}
    bodies = {
        "SUBSCRIBE": {},
        "UPDATE": {"status": {**status, "source": "SOURCE_EXECUTOR"}},
        "MESSAGE": {"data": encode(b"forged")},
    }
    commands = []
    for kind, body in bodies.items():
        call = {"type": kind, "framework_id": value(framework.id), "executor_id": EXECUTOR}
        curl = ["curl", "-s", "-m5", "-o/dev/null", "-w%{http_code} ", "--json"]
        url = f"http://{endpoint}/api/v1/executor"
        commands.append(shlex.join([*curl, json.dumps({**call, kind.lower(): body}), url]))
    script = "; ".join(commands)

    framework.launch(node, task("other", script))
    framework.final_status("other")
    expect("statuses for another task", framework.output("other").split(), ["403"] * 3)
    from_host = run(*node.prefix, "sh", "-c", script).stdout
    expect("statuses for a process that is no task", from_host.split(), ["403"] * 3)
    expect("answer of the real executor", ask(framework, node, b"real"), b"laer")
    expect("messages", len(framework.inbox.all("MESSAGE")), 2)
    expect("state", framework.states("real")[-1], "TASK_RUNNING")


def test_executor_survives_an_agent_restart(mesos: Mesos) -> None:
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos, checkpoint=True), mesos.nodes[1]
    framework.launch(node, executor_task(mesos, "t"))
    framework.status("t", "TASK_RUNNING")
    node.cli("down")
    node.up()
    wait_for_members(mesos.nodes)

    def finished() -> bool:
        # Mesos does not guarantee the delivery of messages.
        send(framework, node, b"finish t")
        return "TASK_FINISHED" in framework.states("t")

    wait_until("the executor to finish its task", finished, timeout=30)
    expect("states", framework.states("t"), ["TASK_RUNNING", "TASK_FINISHED"])
    expect("executor failures", framework.inbox.all("FAILURE"), [])
