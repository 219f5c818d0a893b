"""Memory and CPU limits of tasks and executors, and the named resources of nodes."""

import pytest

from ...common import wait_until
from ..framework import Framework, MesosGo, Pymesos, Raw
from ..install import PYTHON
from ..mesos import IMAGE, Mesos, Node
from ..messages import NO_GRACE, amount, docker, launch, resources, scalar, task, value
from ..test_pymesos import ask, executor_task, send
from ..wire import TIMEOUT, Json
from .cgroups import Cgroup

pytestmark = pytest.mark.breadth

OUT_OF_MEMORY = "REASON_CONTAINER_LIMITATION_MEMORY"
# Of `executor_task`.
EXECUTOR_MIB = 128
ALL_NAMED = {"licence": 4, "vlan": {10, 11, 12}, "tty": {"a", "b"}}


def cgroup_of(node: Node, *argv: str) -> Cgroup:
    [pid] = wait_until(f"{argv} to run", lambda: node.processes(*argv), TIMEOUT, interval=0.05)
    return Cgroup(node, pid)


def start_hosted(framework: Pymesos, node: Node, task_id: str, mem: int) -> Cgroup:
    """Return the cgroup of the task's executor."""
    mesos = framework.mesos
    framework.launch(node, executor_task(mesos, task_id) | {"resources": resources(mem=mem)})
    framework.status(task_id, "TASK_RUNNING")
    return cgroup_of(node, PYTHON, str(mesos.clients.programs / "pymesos_executor.py"))


def test_executor_has_its_memory_and_that_of_its_tasks(mesos: Mesos) -> None:
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[1]
    cgroup = start_hosted(framework, node, "first", 16)
    assert cgroup.memory_mib() == EXECUTOR_MIB + 16
    start_hosted(framework, node, "second", 16)
    start_hosted(framework, node, "large", 96)
    assert ask(framework, node, b"allocate 180") == b"180"

    send(framework, node, b"finish large")
    framework.native_task("large", ended=True)
    assert ask(framework, node, b"allocate 180") == b"180"
    assert cgroup.memory_mib() == EXECUTOR_MIB + 16 + 16 + 96

    send(framework, node, b"allocate 1024")
    for task_id in ("first", "second"):
        framework.status(task_id, "TASK_FAILED", reason=OUT_OF_MEMORY)
    framework.inbox.first("FAILURE")


def test_executor_limit_is_lowered_if_limits_are_required(mesos: Mesos) -> None:
    token = mesos.create_namespace("limited", "--require-memory-limit=true")
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos, token), mesos.nodes[1]
    cgroup = start_hosted(framework, node, "t", 96)
    assert cgroup.memory_mib() == EXECUTOR_MIB + 96
    send(framework, node, b"finish t")
    wait_until("a lower limit", lambda: cgroup.memory_mib() == EXECUTOR_MIB, TIMEOUT, 0.05)


def test_child_of_a_shell_exceeds_the_memory(mesos: Mesos) -> None:
    framework = MesosGo(mesos, mesos.nodes[0])
    command = "dd if=/dev/zero of=/dev/null bs=1024M count=1; exit $?"
    framework.launch(
        mesos.nodes[0],
        task("process", command),
        task("container", command, container=docker(IMAGE)),
        task("same exit code", "exit 137"),
    )
    for task_id in ("process", "container"):
        framework.status(task_id, "TASK_FAILED", reason=OUT_OF_MEMORY)
    assert framework.status("same exit code", "TASK_FAILED").get("reason") != OUT_OF_MEMORY


def start_sleepers(mesos: Mesos, *variants: Json) -> list[Cgroup]:
    """Start a task with each set of fields, and return their cgroups."""
    framework, node = Pymesos(mesos, mesos.nodes[0].mesos), mesos.nodes[0]
    tasks = [
        task(str(seconds), f"exec sleep {seconds}", kill_policy=NO_GRACE, **fields)
        for seconds, fields in enumerate(variants, 2000)
    ]
    framework.launch(node, *tasks)
    for info in tasks:
        framework.status(info["name"], "TASK_RUNNING")
    return [cgroup_of(node, "sleep", info["name"]) for info in tasks]


def test_docker_parameters(mesos: Mesos) -> None:
    def container(parameters: dict[str, str]) -> Json:
        entries = [{"key": key, "value": text} for key, text in parameters.items()]
        return {"container": docker(IMAGE, parameters=entries)}

    first, second, third = start_sleepers(
        mesos,
        container({"memory-swap": "96m", "cpu-shares": "256"}),
        container({"cpu-quota": "20000", "cpu-period": "50000", "cpu-shares": "2048"}),
        container({"cpus": "0.25", "memory": "48m"}),
    )
    assert first.memory_mib() == 64
    assert first.swap_mib() in (32, None)
    assert first.cpu_weight() < second.cpu_weight()
    assert second.cpus() == 0.4
    assert (third.cpus(), third.memory_mib()) == (0.25, 48)


def test_task_limits(mesos: Mesos) -> None:
    limits = {"limits": {"cpus": {"value": 0.75}, "mem": {"value": 200}}}
    for cgroup in start_sleepers(mesos, limits, limits | {"container": docker(IMAGE)}):
        assert (cgroup.cpus(), cgroup.memory_mib()) == (0.75, 200)


def test_infinite_and_invalid_task_limits(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    command = "dd if=/dev/zero of=/dev/null bs=150M count=1"
    framework.launch(
        mesos.nodes[0],
        task("infinite", command, limits={"cpus": value("Infinity"), "mem": value("Infinity")}),
        task("below the request", "true", limits={"mem": {"value": 32}}),
    )
    framework.status("infinite", "TASK_FINISHED")
    framework.status("below the request", "TASK_ERROR")


@pytest.fixture
def equipped(mesos: Mesos) -> Node:
    """A node that has `ALL_NAMED`."""
    node = mesos.nodes[1]
    node.cli("node", "resource", node.name, "licence=4", "vlan=10-12", "tty=a,b")
    removals = [f"--rm={name}" for name in ALL_NAMED]
    mesos.cleanup.callback(node.cli, "node", "resource", node.name, *removals)
    return node


def named(licences: int, vlan: int, tty: str, **fields: object) -> list[Json]:
    ranges = {"range": [{"begin": vlan, "end": vlan}]}
    return [
        scalar("licence", licences, **fields),
        {"name": "vlan", "type": "RANGES", "ranges": ranges, **fields},
        {"name": "tty", "type": "SET", "set": {"item": [tty]}, **fields},
    ]


def named_in(offer: Json, role: str) -> Json:
    entries = {entry["name"]: entry for entry in offer["resources"] if entry["role"] == role}
    spans = entries["vlan"]["ranges"]["range"] if "vlan" in entries else []
    return {
        "licence": amount(offer, "licence", role),
        "vlan": {vlan for span in spans for vlan in range(span["begin"], span["end"] + 1)},
        "tty": set(entries["tty"]["set"]["item"] if "tty" in entries else []),
    }


def offer_with(framework: Framework, node: Node, expected: Json, role: str = "*") -> Json:
    return framework.offer(
        node, lambda offer: amount(offer, "cpus") >= 2 and named_in(offer, role) == expected
    )


def test_named_resources_are_shared_with_native_jobs(mesos: Mesos, equipped: Node) -> None:
    framework = MesosGo(mesos, mesos.nodes[0])
    offer = offer_with(framework, equipped, ALL_NAMED)
    needs = [*resources(), *named(1, 11, "a")]
    tasks = [task(name, resources=needs) for name in ("holder", "same items")]
    framework.accept(offer, launch(offer, *tasks))
    framework.status("holder", "TASK_RUNNING")
    framework.status("same items", "TASK_ERROR")
    rest = offer_with(framework, equipped, {"licence": 3, "vlan": {10, 12}, "tty": {"b"}})

    flags = ["--cpus=0.1", "--generic-resource=tty=1", "--generic-resource=licence=2", "--exec"]
    script = "echo $STARLING_RESOURCE_TTY; exec sleep 1000"
    equipped.cli("run", "-d", "--name=native", *flags, "--", "sh", "-c", script)
    mesos.cleanup.callback(equipped.cli, "rm", "-f", "native")
    assert wait_until("output", lambda: equipped.cli("logs", "native").stdout, TIMEOUT) == "b\n"
    framework.inbox.wait("RESCIND", lambda: rest["id"]["value"] in framework.rescinded())
    framework.kill("holder")
    offer_with(framework, equipped, {"licence": 2, "vlan": {10, 11, 12}, "tty": {"a"}})


def test_named_resources_can_be_reserved(mesos: Mesos, equipped: Node) -> None:
    framework = MesosGo(mesos, mesos.nodes[0], role="lab", principal="p")
    reserved = named(3, 10, "a", role="lab", reservation={"principal": "p"})
    expected = {"licence": 3, "vlan": {10}, "tty": {"a"}}
    offer = offer_with(framework, equipped, ALL_NAMED)
    framework.accept(offer, {"type": "RESERVE", "reserve": {"resources": reserved}})
    offer = offer_with(framework, equipped, expected, "lab")
    assert named_in(offer, "*") == {"licence": 1, "vlan": {11, 12}, "tty": {"b"}}
    framework.accept(offer, launch(offer, task("t", "true", resources=[*resources(), *reserved])))
    framework.status("t", "TASK_FINISHED")

    native = ["--rm", "--generic-resource=tty=1", "--exec", "printenv", "STARLING_RESOURCE_TTY"]
    assert equipped.cli("run", *native, timeout=TIMEOUT).stdout == "b\n"
    offer = framework.offer(
        equipped,
        lambda offer: named_in(offer, "lab") == expected and named_in(offer, "*")["tty"] == {"b"},
    )
    framework.accept(offer, {"type": "UNRESERVE", "unreserve": {"resources": reserved}})
    offer_with(framework, equipped, ALL_NAMED)
