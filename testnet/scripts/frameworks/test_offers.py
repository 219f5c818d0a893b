"""Allocation: filters, rescinded offers, quotas, drains and reservations."""

import pytest

from ..common import expect, wait_until
from .framework import Raw
from .mesos import CPUS, IMAGE, Mesos
from .messages import (
    FOREVER,
    NO_GRACE,
    TERMINAL,
    amount,
    capabilities,
    docker,
    launch,
    ports,
    resources,
    scalar,
    task,
)
from .wire import TIMEOUT, Json, bearer, request

DAY = 86400


def expect_no_offers(framework: Raw) -> None:
    """An earlier framework with no tasks would be served first, had it wanted the resources."""
    probe = Raw(framework.mesos, framework.node, name="probe")
    for _ in range(3):
        for node in framework.mesos.nodes:
            probe.decline(probe.whole_offer(node))
    probe.call("TEARDOWN")
    expect("offers", framework.offers(), [])
    expect("rescinded offers", framework.rescinded(), set())


@pytest.mark.breadth
def test_filters_and_revive(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    # Some clients send the largest 32-bit number to mean "forever".
    for node, seconds in zip(mesos.nodes, (DAY, DAY, 2**32 - 1), strict=True):
        framework.decline(framework.whole_offer(node), refuse=seconds)
    expect_no_offers(framework)
    framework.call("REVIVE")
    for node in mesos.nodes:
        framework.decline(framework.whole_offer(node), refuse=0.2)
    for node in mesos.nodes:
        framework.whole_offer(node)


@pytest.mark.breadth
def test_freed_resources_beat_a_filter(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]
    offer = framework.whole_offer(node)
    framework.accept(offer, launch(offer, task("t", resources=resources(cpus=1, port=31005))))
    framework.status("t", "TASK_RUNNING")
    rest = framework.offer(node)
    expect("cpus left", amount(rest, "cpus"), CPUS - 1)
    expect("ports in use", set(ports(offer)) - set(ports(rest)), {31005})
    framework.decline(rest, refuse=DAY)
    framework.kill("t")
    expect("ports", ports(framework.whole_offer(node)), ports(offer))


@pytest.mark.breadth
def test_suppress(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[1])
    offers = [framework.whole_offer(node) for node in mesos.nodes]
    framework.call("SUPPRESS")
    for offer in offers:
        framework.decline(offer)
    expect_no_offers(framework)
    framework.call("REVIVE")
    for node in mesos.nodes:
        framework.whole_offer(node)


@pytest.mark.breadth
def test_rescind_for_a_native_job(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    offers = {node.name: framework.whole_offer(node) for node in mesos.nodes}
    output = mesos.cli("run", "--rm", "--cpus", "3", "--exec", "hostname", timeout=TIMEOUT)
    offer = offers[output.stdout.strip()]
    framework.inbox.wait("RESCIND", lambda: offer["id"]["value"] in framework.rescinded())
    framework.accept(offer, launch(offer, task("late")))
    status = framework.status("late", "TASK_LOST", reason="REASON_INVALID_OFFERS", uuid=None)
    expect("source", status["source"], "SOURCE_MASTER")


@pytest.mark.breadth
def test_rescind_for_another_framework(mesos: Mesos) -> None:
    hoarder, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[2]
    offer = hoarder.whole_offer(node)
    other = Raw(mesos, mesos.nodes[1])
    other.launch(node, task("t", "true"))
    other.status("t", "TASK_FINISHED")
    hoarder.inbox.wait("RESCIND", lambda: offer["id"]["value"] in hoarder.rescinded())
    hoarder.inbox.wait("periodic heartbeats", lambda: len(hoarder.inbox.all("HEARTBEAT")) > 1)


@pytest.mark.breadth
def test_offer_is_used_once(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    framework = Raw(mesos, mesos.nodes[0], capabilities=capabilities("PARTITION_AWARE"))
    offer = framework.offer(node)
    for task_id in ("first", "second"):
        framework.accept(offer, launch(offer, task(task_id)))
    framework.status("first", "TASK_RUNNING")
    framework.status("second", "TASK_DROPPED", reason="REASON_INVALID_OFFERS")

    foreign = framework.offer(node)
    other = Raw(mesos, mesos.nodes[0])
    other.accept(foreign, launch(foreign, task("foreign")))
    other.status("foreign", "TASK_LOST", reason="REASON_INVALID_OFFERS")


@pytest.mark.breadth
def test_accept_with_offers_of_several_nodes(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0])
    offers = {node.name: framework.whole_offer(node) for node in mesos.nodes}
    used = [offer["id"] for offer in offers.values()]
    operations = [launch(offer, task(name)) for name, offer in offers.items()]
    filters = {"refuse_seconds": DAY}
    framework.call("ACCEPT", {"offer_ids": used, "operations": operations, "filters": filters})

    def offered_again() -> bool:
        hosts = {offer["hostname"] for offer in framework.offers() if offer["id"] not in used}
        return len(hosts) == len(offers)

    for name in offers:
        framework.status(name, "TASK_LOST", reason="REASON_INVALID_OFFERS")
    # As in Mesos, the filter of an invalid ACCEPT does not apply.
    framework.inbox.wait("new offers from all nodes", offered_again)
    assert len(framework.inbox.all("UPDATE")) == len(offers)
    assert mesos.tasks(f"mesos.framework={framework.id}") == []


def test_quota(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    mesos.cli("quota", "set", "team", "--tasks", "1")
    framework = Raw(mesos, node, mesos.create_token("deployer", "--namespace", "team"))
    framework.launch(node, task("within"), task("over"))
    framework.status("within", "TASK_RUNNING")
    message = framework.final_status("over")["message"]
    expect(f"{message!r} names the quota", "quota" in message, True)
    expect("the task over the quota ran", "TASK_RUNNING" in framework.states("over"), False)

    framework.kill("within")
    framework.status("within", "TASK_KILLED")
    framework.launch(node, task("next", "true"))
    framework.status("next", "TASK_FINISHED")


@pytest.mark.breadth
def test_drain(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0]), mesos.nodes[1]
    framework.launch(node, task("t"))
    framework.status("t", "TASK_RUNNING")
    framework.offer(node)
    mesos.cleanup.callback(mesos.cli, "node", "uncordon", node.name)
    mesos.cli("node", "drain", node.name, "--deadline", "0")
    state = framework.final_status("t")["state"]
    expect(f"{state} reports an interruption", state in TERMINAL - {"TASK_FINISHED"}, True)
    framework.inbox.wait("RESCIND", lambda: not framework.offers(node))
    framework.native_task("t", ended=True)

    mesos.cli("node", "uncordon", node.name)
    framework.whole_offer(node)
    expect("rescheduled tasks", mesos.tasks(f"mesos.framework={framework.id}"), [])


@pytest.mark.breadth
def test_gpus(mesos: Mesos) -> None:
    node = mesos.nodes[2]
    unaware = Raw(mesos, node)
    expect("GPUs without the capability", amount(unaware.whole_offer(node), "gpus"), 0)
    unaware.call("TEARDOWN")

    framework = Raw(mesos, mesos.nodes[0], capabilities=capabilities("GPU_RESOURCES"))
    offer = framework.offer(node, lambda it: amount(it, "gpus") == 1 and amount(it, "cpus") >= 1)
    needs = [*resources(), scalar("gpus", 1)]
    info = task("t", f"ls /dev/gpu0; {FOREVER}", container=docker(IMAGE), resources=needs)
    framework.accept(offer, launch(offer, {**info, "kill_policy": NO_GRACE}))
    expect("devices", framework.wait_for_output("t"), "/dev/gpu0\n")
    expect("GPUs left", amount(framework.offer(node), "gpus"), 0)


@pytest.mark.breadth
def test_weights(mesos: Mesos) -> None:
    first, second, third = mesos.nodes
    mesos.cli("framework", "weight", "gold", "3")
    silver = [{"role": "silver", "weight": 2}]
    request(second.mesos, "PUT", "/weights", silver, bearer(mesos.token)).expect("deployer", 403)
    request(second.mesos, "PUT", "/weights", silver, bearer(mesos.admin_token)).expect("PUT", 200)

    def replicated() -> bool:
        weights = {it["role"]: it["weight"] for it in mesos.get(third, "/weights")}
        expect("weights", weights, {"gold": 3, "silver": 2})
        return True

    wait_until("the weights to reach a third node", replicated, TIMEOUT)
    framework = Raw(mesos, first, roles=["gold"], capabilities=capabilities("MULTI_ROLE"))
    expect("allocation", framework.offer(third)["allocation_info"], {"role": "gold"})


def test_reservation_and_persistent_volume(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0], role="db", principal="p"), mesos.nodes[1]
    amounts = {"cpus": 1, "mem": 64, "disk": 16}
    reserved = [scalar(*it, role="db", reservation={"principal": "p"}) for it in amounts.items()]
    disk = {"persistence": {"id": "v1"}, "volume": {"container_path": "data", "mode": "RW"}}
    volume = {**reserved[2], "disk": disk}

    def volumes(offer: Json) -> list[str]:
        return [it["disk"]["persistence"]["id"] for it in offer["resources"] if "disk" in it]

    def has_reservation(offer: Json) -> bool:
        return {name: amount(offer, name, "db") for name in amounts} == amounts

    reserve = {"type": "RESERVE", "reserve": {"resources": reserved}}
    framework.accept(framework.whole_offer(node), reserve)
    framework.accept(
        framework.offer(node, has_reservation), {"type": "CREATE", "create": {"volumes": [volume]}}
    )
    # A plain process writes, and a container reads.
    steps = {
        "write": ("umask 077; echo kept >data/file", None),
        "read": ("cat $MESOS_SANDBOX/data/file", docker(IMAGE)),
    }
    for task_id, (command, container) in steps.items():
        offer = framework.offer(node, lambda it: has_reservation(it) and volumes(it) == ["v1"])
        info = task(task_id, command, container=container, resources=[*reserved[:2], volume])
        framework.accept(offer, launch(offer, info))
        framework.status(task_id, "TASK_FINISHED")
    expect("file in the volume", framework.output("read"), "kept\n")

    # The node would go on offering the volume without its data.
    (name,) = [name for entry in node.items("reservation", "ls") for name in entry["volumes"]]
    assert node.cli("volume", "move", name, mesos.nodes[2].name, check=False).returncode == 1

    # The reservation outlives the framework and an agent restart, and other roles do not get it.
    framework.call("TEARDOWN")
    node.cli("down")
    node.up()
    other = Raw(mesos, node)
    offer = other.offer(node, lambda it: amount(it, "cpus") >= CPUS - 1)
    expect("cpus for another role", amount(offer, "cpus"), CPUS - 1)
    expect("roles", {it["role"] for it in offer["resources"]}, {"*"})
    other.call("TEARDOWN")

    framework = Raw(mesos, node, role="db", principal="p")
    framework.accept(
        framework.offer(node, lambda it: has_reservation(it) and volumes(it) == ["v1"]),
        {"type": "DESTROY", "destroy": {"volumes": [volume]}},
        {"type": "UNRESERVE", "unreserve": {"resources": reserved}},
    )
    expect("volumes", volumes(framework.whole_offer(node)), [])
