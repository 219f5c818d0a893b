"""Every listener answers large concurrent requests within a bound on the agent's memory.

The tests measure the agent's peak anonymous memory, which needs no delegated cgroup.
"""

import json
import re
import resource
import socket
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from itertools import count, product
from pathlib import Path

import pytest

from ..cluster import DOCKER_SOCKET
from ..common import Failure, expect, run, wait_until
from ..common.hosts import GATEWAY
from ..frameworks.framework import Raw
from ..frameworks.mesos_api.protobuf import encode_call
from ..frameworks.messages import launch, resources, task, value
from ..frameworks.wire import JSON_TYPE, SCHEDULER, TIMEOUT, Json, Reply, bearer
from .bodies import (
    EXPANDING,
    FILES,
    MARGIN,
    SHAPES,
    SMALL_OBJECT_VALUES,
    Limits,
    chunked,
    wide_file,
)
from .lab import Lab, connect, expect_error, kubernetes_address, read_reply, request_head

pytestmark = pytest.mark.breadth

CLIENTS = 20
MEMORY_MIB = 256
# An agent without limits would exhaust the machine's memory.
KILL_MIB = 1024
ORDINARY = Limits(1 << 20, 100_000)
APPLY = Limits(16 << 20, 600_000)
KUBERNETES = Limits(3 << 20, 100_000)
# The values of each task, of each operation, and of the rest of a call.
MESOS = Limits(8 << 20, 400_000)
CALL_VALUES = 2_000_000
TASKS_MAX = 10_000
# With commands of this size, the most tasks almost fill a call.
COMMAND_BYTES = {"json": 420, "x-protobuf": 660}
# Seconds. A debug build on a busy machine decodes the largest calls slowly.
REPLY_TIMEOUT = 300
CHUNKED = {"Transfer-Encoding": "chunked"}
CLIENT_CONNECTIONS = 1024
OTHER_CLIENT = "192.0.2.253"

relay_ports = count(5100)


@dataclass(frozen=True)
class Endpoint:
    listener: str
    path: str
    limits: Limits
    # A request that is invalid with any items in place of %s.
    envelope: str = '{"command":[[%s]]}'

    def body(self, items: str) -> bytes:
        return (self.envelope % items).encode()


JOBS = '{"jobs":{"a":{"command":[[%s]]}}}'
ENDPOINTS = {
    "https-apply": Endpoint("https", "/v1/apply", APPLY, JOBS),
    "socket-diff": Endpoint("socket", "/v1/diff", APPLY, JOBS),
    "https-jobs": Endpoint("https", "/v1/jobs", ORDINARY),
    "mesos": Endpoint("mesos", SCHEDULER, MESOS),
    "executor": Endpoint("executor", "/api/v1/executor", MESOS),
    "kubernetes": Endpoint("kubernetes", "/api/v1/namespaces/team/pods", KUBERNETES),
    "marathon": Endpoint("marathon", "/v2/apps", ORDINARY),
    "docker": Endpoint("docker", "/containers/create", ORDINARY),
}


def executor_relay(lab: Lab) -> str:
    """Start a custom executor that relays to the loopback port, and return its address."""
    node, port = lab.first, next(relay_ports)
    listen = f"TCP-LISTEN:{port},fork,backlog={CLIENTS * 2}"
    command = value(f"exec socat -b65536 -t{TIMEOUT} {listen} TCP:$MESOS_AGENT_ENDPOINT")
    # The memory limit covers a process and its socket buffers for each client.
    executor = {"executor_id": value("relay"), "command": command, "resources": resources(mem=512)}
    Raw(lab, node, lab.team).launch(node, task("relay", None, executor=executor))
    sockets = [*node.prefix, "ss", "-Hltn", f"sport = {port}"]
    wait_until("the executor", lambda: run(*sockets).stdout, TIMEOUT, interval=0.05)
    return f"{node.address}:{port}"


class Client:
    def __init__(self, lab: Lab, endpoint: Endpoint) -> None:
        self.node = node = lab.first
        self.endpoint = endpoint
        self.token: str | None = lab.team
        addresses = {
            "https": node.https,
            "socket": node.socket,
            "mesos": node.mesos,
            "kubernetes": kubernetes_address(node),
            "marathon": node.marathon,
            "docker": node.path(DOCKER_SOCKET),
        }
        self.address = addresses.get(endpoint.listener) or executor_relay(lab)

    def post(self, data: bytes, framing: dict[str, str] | None = None) -> Reply:
        headers = JSON_TYPE | bearer(self.token) | (framing or {"Content-Length": str(len(data))})
        with connect(self.node, self.address) as connection:
            connection.settimeout(REPLY_TIMEOUT)
            connection.sendall(request_head(f"POST {self.endpoint.path}", headers))
            # A server may answer and close before it has read the body.
            with suppress(OSError):
                connection.sendall(data)
            return read_reply(connection)

    def post_concurrently(self, data: bytes, framing: dict[str, str] | None = None) -> set[int]:
        """Check the agent's memory and that it keeps serving. Return the statuses except 503."""
        pid = self.node.read("status")["pid"]
        process = self.node.path(Path(f"/proc/{pid}"))
        # Resets the peak.
        (process / "clear_refs").write_text("5")
        with ThreadPoolExecutor(CLIENTS) as pool:
            requests = [pool.submit(self.post, data, framing) for _ in range(CLIENTS)]
            while wait(requests, 0.05).not_done and peak_mib(process) < KILL_MIB:
                pass
            peak = peak_mib(process)
            print(f"peak memory: {peak} MiB")
            if peak > MEMORY_MIB:
                run(*self.node.prefix, "sh", "-c", f"kill -KILL {pid}")
                wait_until("the agent to exit", lambda: not process.exists())
                self.node.up()
                raise Failure(f"the agent used {peak} MiB")
        replies = [request.result() for request in requests]
        for reply in replies:
            code = {413: "too_large", 503: "busy"}.get(reply.status)
            if code and self.endpoint.path.startswith("/v1/"):
                expect_error("a refusal", reply, reply.status, code)
        expect("the agent's pid", self.node.read("status")["pid"], pid)
        self.normal_status()
        return {reply.status for reply in replies} - {503}

    def normal_status(self) -> int:
        reply = self.post(self.endpoint.body("0"))
        assert reply.status in (400, 422), reply
        return reply.status


def peak_mib(process: Path) -> int:
    """Return the peak resident memory without mapped files, which the kernel can reclaim."""
    kib = dict(re.findall(r"(\w+):\s+(\d+) kB", (process / "status").read_text()))
    return (int(kib["VmHWM"]) - int(kib["RssFile"])) >> 10


@pytest.mark.parametrize(("name", "shape"), list(product(ENDPOINTS, [*SHAPES, "chunked"])))
def test_concurrent_bodies(lab: Lab, name: str, shape: str) -> None:
    endpoint = ENDPOINTS[name]
    client = Client(lab, endpoint)
    items = SHAPES["string" if shape == "chunked" else shape](endpoint.limits)
    body = endpoint.body(items).ljust(endpoint.limits.size)
    if shape == "chunked":
        statuses = client.post_concurrently(chunked(body), CHUNKED)
    else:
        statuses = client.post_concurrently(body)
    expect("statuses", statuses, {413 if shape == "over" else client.normal_status()})


@pytest.mark.parametrize(
    "size",
    [APPLY.size, 256 << 10],
    ids=["largest", "small"],
)
@pytest.mark.parametrize("syntax", ["toml", "json", "yaml-flow", "yaml-block"])
def test_wide_file(lab: Lab, syntax: str, size: int) -> None:
    """A small file is within the value limit, but costs far more memory than its size suggests."""
    client = Client(lab, replace(ENDPOINTS["https-apply"], listener="socket"))
    statuses = client.post_concurrently(wide_file(syntax, size))
    assert statuses and statuses <= {400, 413, 422}


def launch_call(
    framework: Raw, encoding: str, operations: list[list[Json]]
) -> tuple[bytes, dict[str, str]]:
    """Return the body and the headers of a call with one LAUNCH for each list of tasks."""
    offer = framework.offer(framework.node)
    launches = [launch(offer, *tasks) for tasks in operations]
    accept = {"offer_ids": [offer["id"]], "operations": launches}
    call = {"type": "ACCEPT", "framework_id": value(framework.id), "accept": accept}
    body = encode_call(call, encoding)
    headers = {"Content-Type": f"application/{encoding}", "Content-Length": str(len(body))}
    return body, framework.subscription.headers | headers


def oversized_tasks(number: int, command: str | Json = "true") -> list[Json]:
    """Each task becomes a job before its node finds that the offer is too small for it."""
    return [task(f"t{index}", command, resources=resources(1000)) for index in range(number)]


@pytest.mark.parametrize("encoding", ["json", "x-protobuf"])
def test_most_tasks_in_one_call(lab: Lab, encoding: str) -> None:
    framework, client = Raw(lab, lab.first, lab.team), Client(lab, ENDPOINTS["mesos"])
    tasks = [*oversized_tasks(TASKS_MAX - 1), task("last", "true")]
    client.post(*launch_call(framework, encoding, [tasks])).expect("the call", 202)

    def answered() -> set[str]:
        return {update["status"]["task_id"]["value"] for update in framework.inbox.all("UPDATE")}

    wait_until("an update for each task", lambda: len(answered()) == TASKS_MAX, REPLY_TIMEOUT)
    framework.status("last", "TASK_FINISHED")


@pytest.mark.parametrize(("encoding", "operations"), [("json", TASKS_MAX), ("x-protobuf", 1)])
def test_largest_valid_launches(lab: Lab, encoding: str, operations: int) -> None:
    framework, client = Raw(lab, lab.first, lab.team), Client(lab, ENDPOINTS["mesos"])
    tasks = oversized_tasks(TASKS_MAX, "x" * COMMAND_BYTES[encoding])
    groups = [tasks[start::operations] for start in range(operations)]
    statuses = client.post_concurrently(*launch_call(framework, encoding, groups))
    expect("statuses", statuses - {403}, {202})
    if 403 in statuses:
        # The updates of all calls exceed what the agent queues for a subscriber that reads slowly.
        wait_until("the subscription to end", lambda: framework.inbox.ended, REPLY_TIMEOUT)


@pytest.mark.parametrize("encoding", COMMAND_BYTES)
def test_limits_of_a_launch(lab: Lab, encoding: str) -> None:
    framework, client = Raw(lab, lab.first, lab.team), Client(lab, ENDPOINTS["mesos"])

    def call(tasks: int, values: int) -> tuple[bytes, dict[str, str]]:
        command = {"value": "true", "uris": [value("/a")] * (values // SMALL_OBJECT_VALUES)}
        return launch_call(framework, encoding, [oversized_tasks(tasks, command)])

    fitting, values = CALL_VALUES // MESOS.values, MESOS.values - MARGIN
    client.post(*call(TASKS_MAX + 1, 0)).expect("too many tasks", 400)
    client.post(*call(1, MESOS.values)).expect("too many values in a task", 413)
    client.post(*call(fitting + 1, values)).expect("too many values in the call", 413)
    expect("statuses", client.post_concurrently(*call(fitting, values)), {202})


@pytest.mark.parametrize("name", EXPANDING)
def test_request_that_expands(lab: Lab, name: str) -> None:
    client = Client(lab, ENDPOINTS["socket-diff"])
    statuses = client.post_concurrently(json.dumps(EXPANDING[name]).encode())
    expect("statuses", statuses, {422})


@pytest.mark.parametrize("name", ENDPOINTS)
def test_one_byte_too_many(lab: Lab, name: str) -> None:
    endpoint = ENDPOINTS[name]
    client, body = Client(lab, endpoint), endpoint.body("0").ljust(endpoint.limits.size + 1)
    client.post(body).expect("a body with a length", 413)
    client.post(chunked(body), CHUNKED).expect("a chunked body", 413)


@pytest.mark.parametrize(
    "name", ["https-apply", "https-jobs", "mesos", "kubernetes", "marathon", "docker"]
)
def test_refusal_comes_before_the_body(lab: Lab, name: str) -> None:
    client = Client(lab, ENDPOINTS[name])
    if name == "docker":
        client.address, statuses = lab.docker_socket("team", "viewer"), {None: 403}
    else:
        statuses = {None: 401, "wrong": 401, lab.create_token("viewer"): 403}
    for token, status in statuses.items():
        client.token = token
        reply = client.post(b"", {"Content-Length": str(client.endpoint.limits.size)})
        reply.expect("a request whose body is not sent", status)


def test_route_limits_the_connections_of_one_client(lab: Lab) -> None:
    open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files[1], open_files[1]))
    lab.cleanup.callback(resource.setrlimit, resource.RLIMIT_NOFILE, open_files)
    run("ip", "address", "add", f"{OTHER_CLIENT}/24", "dev", "lan")
    lab.start("team/site", "--route=site.test:80", script="exec httpd -f -h /etc")

    def status(connections: ExitStack, source: str, host: str = "site.test") -> int | None:
        try:
            connection = socket.create_connection((lab.first.address, 80), TIMEOUT, (source, 0))
            connections.enter_context(connection)
            connection.sendall(request_head("GET /group", {"Host": host}))
            return read_reply(connection).status
        except ConnectionError:
            return None

    wait_until("the route", lambda: status(lab.cleanup, OTHER_CLIENT) == 200, TIMEOUT)
    with ExitStack() as held:
        # The proxy itself answers for an unknown host, which is faster.
        statuses = [status(held, GATEWAY, "unknown.test") for _ in range(CLIENT_CONNECTIONS + 50)]
        expect("connections served", statuses.count(404), CLIENT_CONNECTIONS)
        expect("another client's status", status(held, OTHER_CLIENT), 200)
    wait_until("the limit to be released", lambda: status(lab.cleanup, GATEWAY) == 200, TIMEOUT)


@pytest.mark.parametrize("syntax", ["toml", "json", "yaml-flow"])
def test_file_of_numbers_just_under_the_value_limit(lab: Lab, syntax: str) -> None:
    start, _, end = FILES[syntax]
    body = json.dumps({"file": start + "0," * (APPLY.values - MARGIN) + end}).encode()
    statuses = Client(lab, ENDPOINTS["socket-diff"]).post_concurrently(body)
    assert statuses and statuses <= {400, 413, 422}
