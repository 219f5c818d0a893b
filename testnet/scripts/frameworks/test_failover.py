"""Lost subscriptions, agent restarts, partitions and the loss of a peer."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import expect, wait_until
from ..common.hosts import partitioned, wait_for_members
from .framework import Inbox, Pymesos, Raw, remove_after_test, start_program
from .install import PYTHON
from .mesos import EXAMPLES, Mesos, Node
from .messages import capabilities, task, value
from .wire import TIMEOUT, Json, Subscription

pytestmark = pytest.mark.breadth

RECONCILED = "REASON_RECONCILIATION"
FAILED_OVER = {"message": "Framework failed over"}
SLICES = 24


def expect_removed(mesos: Mesos, node: Node, framework: Raw) -> None:
    subscription = Subscription(
        node.mesos, {**framework.info, "id": value(framework.id)}, mesos.token
    )
    mesos.cleanup.callback(subscription.disconnect)
    expect("ERROR", Inbox(subscription).first("ERROR"), {"message": "Framework has been removed"})


def test_resubscribe_at_another_peer(mesos: Mesos) -> None:
    first, second, third = mesos.nodes
    old = Raw(mesos, first)
    old.launch(third, task("t"))
    old.status("t", "TASK_RUNNING")
    new = old.resubscribe(second)
    expect("framework id", new.id, old.id)
    expect("ERROR", old.inbox.first("ERROR"), FAILED_OVER)
    old.inbox.wait("the end of the old stream", lambda: old.inbox.ended)
    new.reconcile()
    new.status("t", "TASK_RUNNING", reason=RECONCILED)
    new.whole_offer(first)

    newest = new.resubscribe(second)
    expect("ERROR at the same peer", new.inbox.first("ERROR"), FAILED_OVER)
    newest.call("TEARDOWN")
    newest.native_task("t", ended=True)
    expect_removed(mesos, third, newest)


def test_replaced_subscription_does_not_take_a_node_back(mesos: Mesos) -> None:
    """Both peers reach the third node, and learn of each other's subscriptions only through it."""
    first, second, third = mesos.nodes
    old = Raw(mesos, first)
    with partitioned(first, peer=second):
        for number, peer in enumerate([second, first] * 6):
            task_id = f"t{number}"
            old.launch(third, task(task_id))
            old.status(task_id, "TASK_RUNNING")
            new = old.resubscribe(peer)
            offer = new.offer(third)
            new.kill(task_id)
            new.status(task_id, "TASK_KILLED")
            expect("ERROR", old.inbox.first("ERROR"), FAILED_OVER)
            states = {status["state"] for status in old.updates(task_id)}
            expect("states at the old peer", states, {"TASK_STARTING", "TASK_RUNNING"})
            expect("the offer was rescinded", offer["id"]["value"] in new.rescinded(), False)
            old = new
    wait_for_members(mesos.nodes)


def test_one_of_concurrent_subscriptions_remains(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    old = Raw(mesos, node)
    for _ in range(5):
        old = resubscribe_concurrently(old, [node] * 8)
    old.reconcile("unknown")
    old.status("unknown", "TASK_LOST", reason=RECONCILED)


def resubscribe_concurrently(old: Raw, nodes: list[Node]) -> Raw:
    with ThreadPoolExecutor(len(nodes)) as pool:
        subscriptions = list(pool.map(old.resubscribe, nodes))

    def remaining() -> list[Raw]:
        return [it for it in subscriptions if not it.inbox.ended]

    wait_until("a single subscription", lambda: len(remaining()) == 1, TIMEOUT)
    return remaining()[0]


def test_failover_timeout(mesos: Mesos) -> None:
    framework, node = Raw(mesos, mesos.nodes[0], failover_timeout=0), mesos.nodes[1]
    framework.launch(node, task("t"))
    framework.status("t", "TASK_RUNNING")
    disconnected = time.monotonic()
    framework.subscription.disconnect()
    framework.native_task("t", ended=True)
    expect("the timeout lasted at least 1 s", time.monotonic() - disconnected >= 1, True)
    expect_removed(mesos, node, framework)


def test_peer_that_was_isolated_extends_the_failover_timeout(mesos: Mesos) -> None:
    first, _, third = mesos.nodes
    old = Raw(mesos, third, failover_timeout=0)
    old.launch(first, task("t"))
    old.status("t", "TASK_RUNNING")
    with partitioned(third):
        old.inbox.wait("the loss of both other nodes", lambda: len(old.inbox.all("FAILURE")) == 2)
        old.subscription.disconnect()
        wait_until(
            "the end of the subscription",
            lambda: any(
                (it["id"], it["state"]) == (old.id, "disconnected")
                for it in third.items("framework", "ls")
            ),
            interval=0.2,
        )
    wait_for_members(mesos.nodes)
    # Nothing may happen, so there is no event to wait for.
    time.sleep(2)
    new = old.resubscribe(first)
    new.reconcile("t")
    new.status("t", "TASK_RUNNING", reason=RECONCILED)


def test_updates_survive_agent_restarts(mesos: Mesos) -> None:
    """Both the subscribed peer and the task's node crash while updates are unacknowledged."""
    peer, node = mesos.nodes[1], mesos.nodes[2]
    release = mesos.scratch / "release"
    old = Raw(mesos, peer, acknowledge=False, checkpoint=True)
    waiting = f"echo started; until test -e {release}; do sleep 0.1; done; exit 5"
    old.launch(node, task("early", "true"), task("late", waiting))
    first = {task_id: old.status(task_id, "TASK_STARTING") for task_id in ("early", "late")}
    old.native_task("early", ended=True)
    old.wait_for_output("late")
    for task_id in first:
        expect("states before any acknowledgement", old.states(task_id), ["TASK_STARTING"])

    for crashed in (peer, node):
        crashed.crash_agent()
    release.touch()
    for crashed in (peer, node):
        crashed.up()
    wait_for_members(mesos.nodes)

    new = old.resubscribe(peer, acknowledge=False)
    for task_id, last in {"early": "TASK_FINISHED", "late": "TASK_FAILED"}.items():
        new.status(task_id, "TASK_STARTING", uuid=first[task_id]["uuid"])
        states = ["TASK_STARTING", "TASK_RUNNING", last]
        for count, state in enumerate(states, 1):
            status = new.status(task_id, state)
            expect("states so far", new.states(task_id), states[:count])
            new.acknowledge(status)
    expect("output of the single run", new.output("late"), "started\n")


def test_subscribed_on_both_sides_of_a_partition(mesos: Mesos) -> None:
    first, _, third = mesos.nodes
    majority = Raw(mesos, first, capabilities=capabilities("PARTITION_AWARE"))
    majority.launch(third, task("before"))
    majority.status("before", "TASK_RUNNING")
    with partitioned(third):
        minority = majority.resubscribe(third)
        for framework, node in ((majority, first), (minority, third)):
            framework.launch(node, task(node.name))
            framework.status(node.name, "TASK_RUNNING")
        expect("agents", {it["hostname"] for it in minority.offers()} - {third.address}, set())
        majority.status("before", "TASK_UNREACHABLE")
        majority.inbox.wait("RESCIND", lambda: not majority.offers(third))
    wait_for_members(mesos.nodes)

    sides = [majority, minority]
    loser = wait_until("ERROR", lambda: [it for it in sides if it.inbox.all("ERROR")], TIMEOUT)[0]
    expect("ERROR", loser.inbox.all("ERROR"), [FAILED_OVER])
    sides.remove(loser)
    winner = sides[0]
    for node in mesos.nodes:
        winner.offer(node)
    winner.reconcile()
    for task_id in ("before", first.name, third.name):
        winner.status(task_id, "TASK_RUNNING", reason=RECONCILED)


def test_failover_from_an_isolated_peer(mesos: Mesos) -> None:
    """The old peer stays cut off for longer than the failover timeout."""
    first, _, third = mesos.nodes
    old = Raw(mesos, third, failover_timeout=0, capabilities=capabilities("PARTITION_AWARE"))
    for node in (first, third):
        old.launch(node, task(node.name))
        old.status(node.name, "TASK_RUNNING")
    wait_until("both tasks", lambda: len(mesos.tasks(f"mesos.framework={old.id}")) == 2, TIMEOUT)
    with partitioned(third):
        new = old.resubscribe(first)
        old.inbox.wait("the loss of both other nodes", lambda: len(old.inbox.all("FAILURE")) == 2)
        old.subscription.disconnect()
        new.status(third.name, "TASK_UNREACHABLE")
        # Nothing may happen, so there is no event to wait for.
        time.sleep(2)
    wait_for_members(mesos.nodes)
    new.status(third.name, "TASK_RUNNING", reason="REASON_AGENT_REREGISTERED")
    new.reconcile()
    new.status(first.name, "TASK_RUNNING", reason=RECONCILED)
    expect("errors", new.inbox.all("ERROR"), [])


def test_tasks_of_a_dead_peer_are_reported(mesos: Mesos) -> None:
    """The new subscription never hears from the task's node, and does not reconcile."""
    first, _, third = mesos.nodes
    old = Raw(mesos, third)
    old.launch(third, task("t"))
    old.status("t", "TASK_RUNNING")
    old.native_task("t")
    third.power_off()
    try:
        new = old.resubscribe(first)
        new.status("t", "TASK_LOST", agent_id=value(third.id))
        expect("FAILURE", new.inbox.first("FAILURE"), {"agent_id": value(third.id)})
        later = new.resubscribe(first)
        later.status("t", "TASK_LOST", agent_id=value(third.id))
    finally:
        third.boot()
        wait_for_members(mesos.nodes)

    # The node reports the end itself, and does not start the task again.
    later.inbox.wait("the node's own update", lambda: "TASK_LOST" in later.states("t"))
    later.whole_offer(third)
    later.native_task("t", ended=True)
    expect("running tasks", mesos.tasks(f"mesos.framework={old.id}"), [])


def test_zookeeper_client_follows_a_killed_agent(mesos: Mesos) -> None:
    framework = Pymesos(mesos, mesos.zk_url)
    address = framework.inbox.first("SUBSCRIBED")["master_info"]["hostname"]
    peer = next(it for it in mesos.nodes if it.address == address)
    node = next(it for it in mesos.nodes if it is not peer)
    framework.launch(node, task("t"))
    framework.status("t", "TASK_RUNNING")
    peer.crash_agent()
    mesos.cleanup.callback(wait_for_members, mesos.nodes)
    mesos.cleanup.callback(peer.up)
    master = framework.inbox.first("RESUBSCRIBED")["master_info"]["hostname"]
    expect("the new peer is another one", master != peer.address, True)
    framework.driver("killTask", value("t"))
    framework.status("t", "TASK_KILLED")


def test_pi_example_survives_its_peer(mesos: Mesos) -> None:
    """The subscribed peer loses power after half of the slices."""
    argv = [PYTHON, "-u", str(EXAMPLES / "pi_framework.py"), mesos.zk_url, f"--slices={SLICES}"]
    process = start_program(mesos, *argv, "--delay=4", STARLING_TOKEN=mesos.token)
    assert process.stdout
    inbox = Inbox({"type": "LINE", "line": line} for line in process.stdout)

    def printed(pattern: str) -> list[str]:
        return re.findall(pattern, "".join(event["line"] for event in inbox.events))

    framework_id = inbox.wait("a subscription", lambda: printed(r"framework (\S+)"))[0]
    remove_after_test(mesos, framework_id)
    peer = next(it for it in mesos.nodes if it.address in printed(r"subscribed at ([\d.]+)"))
    survivors = [node for node in mesos.nodes if node is not peer]
    inbox.wait("half of the results", lambda: len(printed("finished")) >= SLICES // 2, 60)

    def tasks() -> list[Json]:
        listed = survivors[0].listed("tasks", all="true", labels=f"mesos.framework={framework_id}")
        return [it for it in listed if it["node_name"] != peer.name]

    def slice_of(task: Json) -> str:
        return str(task["labels"]["mesos.task"].partition(".")[0])

    running = wait_until(
        "tasks", lambda: [it for it in tasks() if it["state"] == "running"], interval=0.2
    )
    peer.power_off()
    mesos.cleanup.callback(wait_for_members, mesos.nodes)
    mesos.cleanup.callback(peer.boot)

    result = inbox.wait("the result", lambda: printed(r"pi = (\S+)"), 120)[0]
    expect("pi", result[:12], "3.1415926535")
    expect("exit code", process.wait(TIMEOUT), 0)
    last_peer = printed(r"subscribed at ([\d.]+)")[-1]
    expect("the last peer is a survivor", last_peer in [it.address for it in survivors], True)
    for before in running:
        launches = printed(rf"slice {slice_of(before)} launched")
        expect(f"launches of slice {slice_of(before)}", len(launches), 1)
        after = [it for it in tasks() if it["job"] == before["job"]]
        runs = [(it["state"], it["restarts"], it["epoch"]) for it in after]
        expect(f"runs of slice {slice_of(before)}", runs, [("succeeded", 0, before["epoch"])])
