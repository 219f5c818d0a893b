"""Status codes, framing and JSON rules of the scheduler API."""

import http.client
import importlib
import json
import re
import socket
from base64 import b64decode
from contextlib import closing, suppress
from pathlib import Path

import pytest

from ..common import Failure, expect, wait_until
from .framework import Raw, remove_after_test
from .mesos import CPUS, MEMORY_MIB, RACKS, ZK_PORT, Mesos
from .messages import amount, encode, launch, ports, resources, scalar, task, value
from .wire import JSON_TYPE, SCHEDULER, TIMEOUT, Headers, Json, Subscription, bearer, request

pytestmark = pytest.mark.breadth

INFO = {"user": "root", "name": "protocol"}
SUBSCRIBE = {"type": "SUBSCRIBE", "subscribe": {"framework_info": INFO}}
MIB = 1 << 20


def expect_statuses(address: str, cases: list[tuple[str, object, Headers, int]]) -> None:
    """POST each body, and report all wrong statuses at once."""
    wrong = []
    for name, body, headers, status in cases:
        reply = request(address, "POST", SCHEDULER, body, headers)
        if reply.status != status:
            wrong.append(f"{name}: expected {status}, got {reply.status} {reply.text[:200]!r}")
    if wrong:
        raise Failure("\n  ".join(wrong))


def test_status_codes(mesos: Mesos) -> None:
    node, token = mesos.nodes[1], bearer(mesos.token)
    framework = Raw(mesos, node)
    stream = framework.subscription.headers
    subscribe = json.dumps(SUBSCRIBE).encode()

    def call(kind: str, **fields: object) -> Json:
        return {"type": kind, "framework_id": value(framework.id), **fields}

    ack = {"agent_id": value(node.id), "task_id": value("t")}
    stale_ack = call("ACKNOWLEDGE", acknowledge={**ack, "uuid": encode(bytes(16))})
    short_ack = call("ACKNOWLEDGE", acknowledge={**ack, "uuid": encode(b"short")})
    other_id = call("SUBSCRIBE", subscribe={"framework_info": {**INFO, "id": value("other")}})
    unknown = {"type": "REVIVE", "framework_id": value("unknown")}
    need_body = "SUBSCRIBE ACCEPT DECLINE KILL SHUTDOWN ACKNOWLEDGE RECONCILE MESSAGE REQUEST"
    cases: list[tuple[str, object, Headers, int]] = [
        ("no Content-Type", subscribe, token, 400),
        ("text", subscribe, token | {"Content-Type": "text/plain"}, 415),
        ("not JSON", b"{", token | JSON_TYPE, 400),
        ("no type", {"framework_id": value(framework.id)}, stream, 400),
        ("no framework id", {"type": "REVIVE"}, stream, 400),
        ("no task id", call("KILL", kill={}), stream, 400),
        ("short uuid", short_ack, stream, 400),
        ("different framework ids", other_id, token, 400),
        ("Accept of HTML", SUBSCRIBE, token | {"Accept": "text/html"}, 406),
        ("SUBSCRIBE with a stream id", SUBSCRIBE, stream, 400),
        ("unknown framework", unknown, stream, 400),
        ("no stream id", call("REVIVE"), token, 400),
        ("wrong stream id", call("REVIVE"), token | {"Mesos-Stream-Id": "wrong"}, 400),
        *((f"{kind} without a body", call(kind), stream, 400) for kind in need_body.split()),
        ("SUPPRESS", call("SUPPRESS"), stream, 202),
        ("REVIVE", call("REVIVE"), stream, 202),
        ("REQUEST", call("REQUEST", request={"requests": []}), stream, 202),
        ("stale ACKNOWLEDGE", stale_ack, stream, 202),
        ("stale DECLINE", call("DECLINE", decline={"offer_ids": [value("gone")]}), stream, 202),
    ]
    expect_statuses(node.mesos, cases)
    request(node.mesos, "GET", SCHEDULER, None, token).expect("GET", 405)
    reply = request(node.mesos, "POST", SCHEDULER, unknown, stream)
    expect("unknown framework", reply.text.strip(), "Framework cannot be found")
    expect("body of an accepted call", framework.send("REVIVE").text, "")

    framework.subscription.disconnect()
    reply = wait_until("403", lambda: framework.send("REVIVE").expect("REVIVE", 403), TIMEOUT)
    expect("disconnected framework", reply.text.strip(), "Framework is not subscribed")


def test_stream_and_offers(mesos: Mesos) -> None:
    """`Subscription` checks the framing of every chunk. One rack's name is not ASCII."""
    peer = mesos.nodes[0]
    framework = Raw(mesos, peer)
    response = framework.subscription.response
    expect("Content-Type", response.getheader("Content-Type"), "application/json")
    expect("Content-Length", response.getheader("Content-Length"), None)
    expect("stream id", 0 < len(response.getheader("Mesos-Stream-Id", "")) <= 128, True)
    subscribed = framework.inbox.first("SUBSCRIBED")
    expect("heartbeat interval", subscribed["heartbeat_interval_seconds"], 5)
    master = subscribed["master_info"]
    expect("master", f"{master['address']['ip']}:{master['address']['port']}", peer.mesos)

    for node, rack in zip(mesos.nodes, RACKS, strict=True):
        offer = framework.whole_offer(node)
        expect("framework", offer["framework_id"], value(framework.id))
        expect("host", (offer["hostname"], offer["url"]["address"]["ip"]), (node.address,) * 2)
        expect("resources", (amount(offer, "cpus"), amount(offer, "mem")), (CPUS, MEMORY_MIB))
        expect("disk is offered", amount(offer, "disk") > 0, True)
        expect("ports", ports(offer), list(range(31000, 32000)))
        attributes = {it["name"]: it["text"]["value"] for it in offer["attributes"]}
        expect("attributes", attributes, {"name": node.name, "rack": rack})
    first = [event["type"] for event in framework.inbox.events[:2]]
    expect("first events", first, ["SUBSCRIBED", "HEARTBEAT"])

    framework.launch(mesos.nodes[1], task("grüße", "true"))
    status = framework.status("grüße", "TASK_RUNNING", source="SOURCE_EXECUTOR")
    expect("executor id", status["executor_id"], value("grüße"))
    expect("uuid length", len(b64decode(status["uuid"])), 16)

    framework.call("TEARDOWN")
    framework.inbox.wait("the end of the stream", lambda: framework.inbox.ended)
    expect("error instead of a final chunk", framework.inbox.error, None)


def test_lenient_json(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    framework = Raw(mesos, node, role=None, checkpoint="true", capabilities={"type": "FUTURE"})
    offer = framework.offer(node)
    info = task(
        "lenient",
        {"value": "echo $A", "shell": "true", "uris": [], "user": None},
        agent_id=offer["agent_id"],
        slave_id=offer["agent_id"],
        resources=[{**scalar("cpus", 0), "scalar": value("0.5")}, *resources()[1:]],
        container={"type": "MESOS", "volumes": [], "network_infos": {"port_mappings": []}},
        executor=None,
    )
    info["resources"].append(scalar("gpus", 0))
    info["command"]["environment"] = {"variables": {"name": "A", "value": "lone"}}
    accept = {
        "offer_ids": offer["id"],
        "operations": {"type": "LAUNCH", "launch": {"task_infos": info}},
        "filters": {"refuse_seconds": "Infinity"},
    }
    call = {"type": "ACCEPT", "framework_id": value(framework.id), "accept": accept, "kill": None}
    body = json.dumps(call).encode()
    with closing(http.client.HTTPConnection(node.mesos, timeout=TIMEOUT)) as connection:
        # An iterable body is sent in chunks.
        headers = JSON_TYPE | framework.subscription.headers
        connection.request("POST", SCHEDULER, iter([body[:50], body[50:]]), headers)
        response = connection.getresponse()
        expect("chunked ACCEPT", (response.status, response.read()), (202, b""))
    framework.status("lenient", "TASK_FINISHED")
    expect("output", framework.output("lenient"), "lone\n")


def test_malformed_calls(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    framework = Raw(mesos, node)
    offer = framework.offer(node)

    def call(kind: str, body: object) -> Json:
        return {"type": kind, "framework_id": value(framework.id), kind.lower(): body}

    def accept(**fields: object) -> Json:
        operation = launch(offer, {**task("t"), **fields})
        return call("ACCEPT", {"offer_ids": [offer["id"]], "operations": [operation]})

    message = {"agent_id": value(node.id), "executor_id": value("e"), "data": "not base64!"}
    bodies = {
        "empty body": b"",
        "array": b"[]",
        "null": b"null",
        "invalid UTF-8": b'{"type":"\xff"}',
        "deep nesting": b'{"type":"REVIVE","revive":' + b"[" * 100_000,
        "type as an object": {**call("REVIVE", None), "type": {}},
        "array for one message": call("KILL", [{"task_id": value("t")}]),
        "string for a message": call("KILL", {"task_id": "t"}),
        "number for a string": call("KILL", {"task_id": {"value": 1}}),
        "text for a number": call("DECLINE", {"filters": {"refuse_seconds": "soon"}}),
        "invalid base64": call("MESSAGE", message),
        "task without an id": accept(task_id=None),
        "unknown required enum": accept(resources=[scalar("cpus", 1, type="VECTOR")]),
    }
    headers = JSON_TYPE | framework.subscription.headers
    expect_statuses(node.mesos, [(name, body, headers, 400) for name, body in bodies.items()])
    nameless = {"type": "SUBSCRIBE", "subscribe": {"framework_info": {"user": "root"}}}
    expect_statuses(node.mesos, [("framework without a name", nameless, {}, 400)])

    framework.accept(offer, launch(offer, task("valid", "true")))
    framework.status("valid", "TASK_FINISHED")


def test_information_endpoints(mesos: Mesos) -> None:
    peer, node = mesos.nodes[0], mesos.nodes[2]
    version = request(node.mesos, "GET", "/version").json()["version"]
    expect(f"version {version} is numeric", bool(re.fullmatch(r"1\.\d+\.\d+", version)), True)
    request(node.mesos, "GET", "/health").expect("/health", 200)
    framework = Raw(mesos, peer, name="listed")
    framework.launch(node, task("t"))
    framework.status("t", "TASK_RUNNING")

    def listed(path: str) -> bool:
        state = mesos.get(mesos.nodes[1], path)
        expect("agents", {it["id"] for it in state["slaves"]}, {it.id for it in mesos.nodes})
        frameworks = [it for it in state["frameworks"] if it["id"] == framework.id]
        expect("frameworks", [(it["name"], it["active"]) for it in frameworks], [("listed", True)])
        tasks = [(it["id"], it["slave_id"], it["state"]) for it in frameworks[0]["tasks"]]
        expect("tasks", tasks, [("t", node.id, "TASK_RUNNING")])
        return True

    wait_until("/state at a third node to list the task", lambda: listed("/state"), TIMEOUT)
    listed("/master/state")
    listed("/master/state.json")
    agent = mesos.get(node, "/slave(1)/state.json")
    executors = [it["id"] for entry in agent["frameworks"] for it in entry["executors"]]
    expect("executors of the agent", executors, ["t"])
    expect("in `framework ls`", framework.id in mesos.cli("framework", "ls").stdout, True)


def test_zookeeper_is_read_only(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    # Installed at run time, so it cannot be imported at the top.
    client = importlib.import_module("kazoo.client").KazooClient(node.zk)
    refusal = importlib.import_module("kazoo.exceptions").NotReadOnlyCallError
    client.start(TIMEOUT)
    mesos.cleanup.callback(client.close)
    mesos.cleanup.callback(client.stop)
    with suppress(refusal):
        client.create("/mesos/other", b"data")
        raise Failure("a write was accepted")
    [child] = client.get_children("/mesos")
    expect("master", json.loads(client.get(f"/mesos/{child}")[0])["pid"], f"master@{node.mesos}")

    for frame in (b"\xff" * 4, b"\0\0\0\1x"):
        with socket.create_connection((node.address, ZK_PORT), TIMEOUT) as connection:
            connection.sendall(frame)
            expect(f"reply to {frame!r}", connection.recv(1), b"")


def test_subscriber_that_stops_reading(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    status = node.path(Path(f"/proc/{node.json('status')['pid']}/status"))

    def resident_bytes() -> int:
        return int(re.findall(r"RssAnon:\s*(\d+)", status.read_text())[0]) * 1024

    task_ids = [f"{number:0250}" for number in range(2000)]
    subscription = Subscription(node.mesos, {**INFO, "failover_timeout": 600}, mesos.token)
    mesos.cleanup.callback(subscription.close)
    framework_id = next(iter(subscription))["subscribed"]["framework_id"]
    remove_after_test(mesos, framework_id["value"])
    reconcile = {"tasks": [{"task_id": value(task_id)} for task_id in task_ids]}
    call = {"type": "RECONCILE", "framework_id": framework_id, "reconcile": reconcile}

    before = resident_bytes()
    # Each call causes about 1 MiB of events.
    for _ in range(256):
        reply = subscription.send(call)
        if reply.status != 202:
            break
    reply.expect("a call of the dropped subscriber", 403)
    growth = (resident_bytes() - before) // MIB
    expect(f"memory growth of {growth} MiB is under 128 MiB", growth < 128, True)

    reader = Raw(mesos, node, id=framework_id)
    reader.reconcile(*task_ids)
    reader.inbox.wait("all answers", lambda: len(reader.inbox.all("UPDATE")) == len(task_ids))
