"""Launching, killing and inspecting tasks."""

from urllib.parse import urlencode

import pytest

from ..common import Failure, expect, wait_until
from .framework import Raw
from .install import PYTHON
from .mesos import CPUS, IMAGE, Mesos
from .messages import (
    FOREVER,
    capabilities,
    docker,
    launch,
    mesos_container,
    on_agent,
    resources,
    sandbox,
    scalar,
    task,
    value,
)
from .wire import TIMEOUT, Json, Reply, bearer, request

pytestmark = pytest.mark.breadth

PORT = 31234
FAST_CHECK = {"delay_seconds": 0, "interval_seconds": 0.2, "timeout_seconds": 10}


def test_commands(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]
    argv = {"shell": False, "value": "/bin/echo", "arguments": ["echo", "$HOME", "a  b"]}
    framework.launch(
        node,
        task("argv", argv),
        task("sandbox", 'test "$MESOS_SANDBOX" -ef . && touch "$MESOS_SANDBOX/file"'),
        task("missing", {"shell": False, "value": "/no/such/program"}),
        task("memory", f"exec {PYTHON} -c 'b\"x\" * (1 << 30)'"),
    )
    framework.status("argv", "TASK_FINISHED", message="Command exited with status 0")
    expect("output", framework.output("argv"), "$HOME a  b\n")
    framework.status("sandbox", "TASK_FINISHED")
    framework.status("missing", "TASK_FAILED")
    framework.status("memory", "TASK_FAILED", reason="REASON_CONTAINER_LIMITATION_MEMORY")


def test_invalid_tasks(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]
    executor = {"executor_id": value("e"), "command": value("true")}
    invalid = [
        task("too large", resources=resources(cpus=CPUS + 1)),
        task("negative", resources=resources(cpus=-1)),
        task("no resources", resources=[]),
        task("port not offered", resources=resources(port=80)),
        task("unknown resource", resources=[*resources(), scalar("unicorns", 1)]),
        task("wrong agent", agent_id=value(mesos.nodes[2].id)),
        task("no command", None),
        task("command and executor", executor=executor),
        task("image of another type", container={**docker(IMAGE), "type": "MESOS"}),
        task("a/b"),
        task(".."),
        task("x" * 256),
    ]
    for info in invalid:
        framework.launch(node, info)
        expected = {"reason": "REASON_TASK_INVALID", "source": "SOURCE_MASTER", "uuid": None}
        framework.status(info["name"], "TASK_ERROR", **expected)

    parameters = [{"key": "no-such-flag", "value": "1"}]
    framework.launch(node, task("unsupported", container=docker(IMAGE, parameters=parameters)))
    message = framework.status("unsupported", "TASK_ERROR")["message"]
    expect(f"{message!r} names the parameter", "no-such-flag" in message, True)

    framework.whole_offer(node)
    framework.launch(node, task("twice"))
    framework.status("twice", "TASK_RUNNING")
    framework.launch(node, task("twice"))
    framework.status("twice", "TASK_ERROR", reason="REASON_TASK_INVALID")
    expect("tasks", len(mesos.tasks(f"mesos.framework={framework.id}")), 1)


def test_kill(mesos: Mesos) -> None:
    node = mesos.nodes[2]
    framework = Raw(mesos, mesos.nodes[0], capabilities=capabilities("TASK_KILLING_STATE"))
    loop = "echo ready; while :; do sleep 0.1; done"
    short_grace = {"grace_period": {"nanoseconds": 200_000_000}}
    framework.launch(
        node,
        task("graceful", f"trap 'echo terminated; exit 0' TERM; {loop}"),
        task("stubborn", f"trap '' TERM; {loop}", kill_policy=short_grace),
        task("native"),
    )
    for task_id in ("graceful", "stubborn"):
        framework.wait_for_output(task_id)
        framework.kill(task_id)
        framework.status(task_id, "TASK_KILLED")
        expect("states", framework.states(task_id)[-2:], ["TASK_KILLING", "TASK_KILLED"])
    expect("output", framework.output("graceful"), "ready\nterminated\n")

    framework.status("native", "TASK_RUNNING")
    mesos.cli("stop", framework.native_task("native")["job"])
    framework.status("native", "TASK_KILLED")
    framework.kill("unknown")
    framework.status("unknown", "TASK_LOST", reason="REASON_RECONCILIATION")

    framework.launch(node, task("immediate"))
    framework.kill("immediate")
    framework.status("immediate", "TASK_KILLED")


def test_reconcile(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    answer = {"reason": "REASON_RECONCILIATION", "source": "SOURCE_MASTER", "uuid": None}
    for node in mesos.nodes:
        framework.launch(node, task(node.name))
        framework.status(node.name, "TASK_RUNNING")
    framework.reconcile("n2", "unknown")
    framework.status("n2", "TASK_RUNNING", **answer)
    framework.status("unknown", "TASK_LOST", **answer)
    framework.reconcile()
    for node in mesos.nodes:
        framework.status(node.name, "TASK_RUNNING", agent_id=value(node.id), **answer)

    aware = Raw(mesos, mesos.nodes[1], capabilities=capabilities("PARTITION_AWARE"))
    known_agent = {"task_id": value("gone"), "agent_id": value(mesos.nodes[0].id)}
    aware.call("RECONCILE", {"tasks": [known_agent, {"task_id": value("n1")}]})
    aware.status("gone", "TASK_GONE", **answer)
    aware.status("n1", "TASK_UNKNOWN", **answer)


def test_launch_group(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]

    def launch_group(name: str, *tasks: Json) -> None:
        offer = framework.offer(node)
        executor = {
            "type": "DEFAULT",
            "executor_id": value(name),
            "framework_id": value(framework.id),
            "resources": [*resources(cpus=0.1, mem=32), scalar("disk", 8)],
        }
        group = {"executor": executor, "task_group": {"tasks": on_agent(offer, *tasks)}}
        framework.accept(offer, {"type": "LAUNCH_GROUP", "launch_group": group})

    launch_group("pod", task("init", "true"), task("main"), task("sidecar"))
    framework.status("init", "TASK_FINISHED")
    for task_id in ("main", "sidecar"):
        framework.status(task_id, "TASK_RUNNING", executor_id=value("pod"))
    framework.kill("main")
    for task_id in ("main", "sidecar"):
        framework.status(task_id, "TASK_KILLED")

    launch_group("failing", task("bystander"), task("failure", "exit 1"))
    framework.status("failure", "TASK_FAILED")
    framework.status("bystander", "TASK_KILLED")

    launch_group("invalid", task("valid"), task("too large", resources=resources(cpus=CPUS + 1)))
    for task_id in ("valid", "too large"):
        framework.status(task_id, "TASK_ERROR", reason="REASON_TASK_GROUP_INVALID")
    framework.whole_offer(node)


def test_health_checks(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[2]
    patient = {**FAST_CHECK, "grace_period_seconds": 60}
    checks: dict[str, Json] = {
        "http": {"type": "HTTP", "http": {"port": PORT, "path": "/"}},
        "tcp": {"type": "TCP", "tcp": {"port": PORT + 1}},
    }
    for offset, (name, check) in enumerate(checks.items()):
        server = f"touch index.html; exec busybox httpd -f -p {PORT + offset}"
        fields = {"health_check": check | patient, "resources": resources(port=PORT + offset)}
        framework.launch(node, task(name, server, **fields))
    check = {"type": "COMMAND", "command": value("test ! -e broken"), "consecutive_failures": 2}
    framework.launch(node, task("command", health_check=check | patient))
    for task_id in ("http", "tcp", "command"):
        framework.status(task_id, "TASK_RUNNING", healthy=True)

    mesos.cli("exec", framework.native_task("command")["task"], "touch", "broken")
    framework.status("command", "TASK_KILLED", healthy=False)


def test_containers(mesos: Mesos) -> None:
    """Only the first node has the image at first."""
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[2]
    mapping = {"host_port": PORT, "container_port": 80, "protocol": "tcp"}
    bridged = docker(IMAGE, network="BRIDGE", port_mappings=[mapping])
    server = "echo served >/tmp/index.html; trap exit TERM; httpd -p 80 -h /tmp; sleep 1000 & wait"
    parameters = [{"key": "env", "value": "A=parameter"}, {"key": "hostname", "value": "box"}]
    framework.launch(
        node,
        task("mesos", "ls /home", container=mesos_container(IMAGE)),
        task("host", "ip -o -4 address show eth0", container=docker(IMAGE)),
        task("none", "ls /sys/class/net", container=docker(IMAGE, network="NONE")),
        task("flags", "echo $A $(hostname)", container=docker(IMAGE, parameters=parameters)),
        task("entrypoint", {"shell": False, "arguments": ["echo", "x"]}, container=docker(IMAGE)),
        task("bridge", server, container=bridged, resources=resources(port=PORT)),
    )
    outputs = {"mesos": "app\n", "none": "lo\n", "flags": "parameter box\n", "entrypoint": "x\n"}
    for task_id, output in outputs.items():
        framework.status(task_id, "TASK_FINISHED")
        expect(f"output of {task_id}", framework.output(task_id), output)
    expect("the default network is the host's", node.address in framework.output("host"), True)
    framework.status("bridge", "TASK_RUNNING")
    reply = wait_until("the server", lambda: request(f"{node.address}:{PORT}", "GET", "/"), TIMEOUT)
    expect("page", reply.text, "served\n")


def test_sandbox_files(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]
    outside = mesos.scratch / "outside"
    outside.mkdir()
    (outside / "secret").write_text("secret\n")
    script = f"""
        mkdir dir; printf 0123456789 >dir/file; mkfifo fifo
        ln -s {outside}/secret file-link; ln -s {outside} dir-link; ln -s ../../../.. up-link
        echo err >&2; echo out; {FOREVER}
    """
    offer = framework.offer(node)
    framework.accept(offer, launch(offer, task("t", script)))
    root = sandbox(framework.id, framework.status("t", "TASK_RUNNING"))
    address = "{ip}:{port}".format(**offer["url"]["address"])

    def files(action: str, path: str, **query: int) -> Reply:
        target = f"/files/{action}?{urlencode({'path': path, **query})}"
        return request(address, "GET", target, None, bearer(mesos.token))

    def read(name: str, offset: int = 0, **query: int) -> Json:
        return dict(files("read", f"{root}/{name}", offset=offset, **query).json())

    wait_until("output", lambda: read("stdout")["data"] == "out\n", TIMEOUT)
    wait_until("error output", lambda: read("stderr")["data"] == "err\n", TIMEOUT)
    expect("part of a file", read("dir/file", 2, length=3), {"data": "234", "offset": 2})
    expect("size of a file", read("dir/file", -1), {"data": "", "offset": 10})
    names = {it["path"].removeprefix(f"{root}/") for it in files("browse", root).json()}
    expect("entries missing from the listing", {"stdout", "stderr", "dir"} - names, set())
    listing = [(it["path"], it["size"]) for it in files("browse", f"{root}/dir").json()]
    expect("listing", listing, [(f"{root}/dir/file", 10)])
    files("read", f"{root}/missing", offset=0).expect("a missing file", 404)

    parents = "/.." * 20
    refused = [
        ("read", f"{outside}/secret"),
        ("read", f"{root}{parents}{outside}/secret"),
        ("read", f"{root}/{outside}/secret"),
        ("read", f"{root}/file-link"),
        ("read", f"{root}/dir-link/secret"),
        ("read", f"{root}/fifo"),
        ("browse", str(outside)),
        ("browse", f"{root}/dir/../.."),
        ("browse", f"{root}/dir-link"),
        ("browse", f"{root}/dir-link/"),
        ("browse", f"{root}/up-link"),
    ]
    for action, path in refused:
        if (reply := files(action, path, offset=0)).status not in (400, 403, 404):
            raise Failure(f"{action} of {path} was not refused: {reply}")

    framework.kill("t")
    framework.status("t", "TASK_KILLED")
    expect("output of the ended task", read("stdout")["data"], "out\n")
