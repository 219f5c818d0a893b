"""Every connection ends with its credential, and the connections of other credentials stay."""

import json
import os
import select
import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterator

import pytest

from ..common import Agent, Arg, Failure, expect, wait_until
from ..frameworks.mesos import Node
from ..frameworks.routes import UPGRADES
from ..frameworks.wire import JSON_TYPE, SCHEDULER, TIMEOUT, bearer
from ..kubernetes.kubectl import IDLE, pod
from ..network.lab import background
from ..volumes.steps import eventually
from .lab import Lab, connect, expect_error, kubernetes_address, request_head

# The promise is 2 s. The rest is slack for a busy machine.
END_SECONDS = 5
TTL_SECONDS = 6
GREETER = ["sh", "-c", "echo ready; exec cat"]

IsOpen = Callable[[], bool]


@pytest.fixture(scope="module")
def _priority() -> Iterator[None]:
    """The agents and clients must open their connections before a token expires."""
    before = os.getpriority(os.PRIO_PROCESS, 0)
    os.setpriority(os.PRIO_PROCESS, 0, -15)
    yield
    os.setpriority(os.PRIO_PROCESS, 0, before)


@pytest.fixture(scope="module", autouse=True)
def _echo_server(_priority: None, lab: Lab) -> None:
    kubectl = lab.kubectl(lab.team, "team")
    kubectl.apply(pod("echo", f"nc -ll -p 7 -e cat & echo ready; {IDLE}", nodeName="n1"))
    wait_until("the pod", lambda: kubectl("logs", "echo"), TIMEOUT)


class Stream:
    """A connection that stays open after its request."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def exchange(self, data: bytes, until: bytes) -> "Stream":
        self._connection.sendall(data)
        received = b""
        while until not in received:
            try:
                chunk = self._connection.recv(65536)
            except OSError as error:
                raise Failure(f"{error!r} waiting for {until!r} after {received!r}") from error
            expect(f"the connection is open after {received!r}", bool(chunk), True)
            received += chunk
        return self

    def is_open(self) -> bool:
        self._connection.setblocking(False)
        try:
            while self._connection.recv(65536):
                pass
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False


def start_client(lab: Lab, argv: list[Arg], first_line: str) -> IsOpen:
    process = lab.cleanup.enter_context(background(*argv))
    assert select.select([process.stdout], [], [], TIMEOUT)[0], f"{argv} printed nothing"
    expect(f"output of {argv}", process.stdout.readline().strip(), first_line)
    return lambda: process.poll() is None


def open_connections(lab: Lab, token: str) -> dict[str, IsOpen]:
    node, kubectl = lab.first, lab.kubectl(token, "team")

    def stream(address: str, route: str, body: bytes = b"") -> Stream:
        upgrade = UPGRADES.get(route.partition("?")[0].rpartition("/")[2], {})
        headers = bearer(token) | upgrade
        if body:
            headers |= JSON_TYPE | {"Content-Length": str(len(body))}
        opened = Stream(lab.cleanup.enter_context(connect(node, address)))
        status = b"HTTP/1.1 101" if upgrade else b"HTTP/1.1 200"
        return opened.exchange(request_head(route, headers) + body, status)

    def task(verb: str) -> Stream:
        return stream(node.https, f"GET /v1/tasks/echo.1/{verb}")

    opening = json.dumps({"exec": {"argv": GREETER, "env": {}, "input": True}}).encode()
    keys = b"echo $((111 * 111))\n"
    # A binary WebSocket frame with a mask of zeros.
    typed = struct.pack("BB4x", 0x82, 0x80 | len(keys)) + keys
    call = {"type": "SUBSCRIBE", "subscribe": {"framework_info": {"user": "root", "name": "idle"}}}
    streams = {
        "exec": task("session").exchange(struct.pack(">BI", 1, len(opening)) + opening, b"ready"),
        "port forward": task("forward?port=7"),
        "terminal": task("terminal").exchange(typed, b"12321"),
        "log follow": stream(node.https, "GET /v1/jobs/echo/follow"),
        "Mesos subscription": stream(node.mesos, f"POST {SCHEDULER}", json.dumps(call).encode()),
        "Marathon events": stream(node.marathon, "GET /v2/events"),
    }
    commands = {
        "kubectl exec": (["exec", "-i", "echo", "--", *GREETER], "ready"),
        "kubectl logs": (["logs", "-f", "echo"], "ready"),
        "kubectl watch": (["get", "pods", "--watch", "-o=name"], "pod/echo"),
    }
    clients = {
        name: start_client(lab, kubectl.argv(*args), line)
        for name, (args, line) in commands.items()
    }
    streams |= {
        "idle /v1": stream(node.https, "GET /v1/whoami"),
        "idle Kubernetes": stream(kubernetes_address(node), "GET /api"),
        "idle Mesos": stream(node.mesos, "GET /state"),
        "idle Marathon": stream(node.marathon, "GET /v2/apps"),
    }
    return clients | {name: opened.is_open for name, opened in streams.items()}


def still_open(connections: dict[str, IsOpen]) -> list[str]:
    return [name for name, is_open in connections.items() if is_open()]


def expect_end(connections: dict[str, IsOpen]) -> None:
    def ended() -> bool:
        expect("open connections", still_open(connections), [])
        return True

    wait_until("the connections to end", ended, END_SECONDS, interval=0.05)


@pytest.mark.parametrize("cause", ["revoked here", "revoked elsewhere", "expired"])
def test_connections_end_with_their_token(lab: Lab, cause: str) -> None:
    fields = {"role": "deployer", "namespace": "team"}
    fields["ttl_s"] = TTL_SECONDS if cause == "expired" else 3600
    created = json.loads(lab.api(lab.admin_token, "POST /v1/tokens", fields).text)
    expiry = time.monotonic() + TTL_SECONDS
    doomed = open_connections(lab, created["token"])
    expect("connections of the valid token", still_open(doomed), list(doomed))
    if cause == "expired":
        # HTTPS listeners close an idle connection after 10 s, so the controls open late.
        time.sleep(max(0, expiry - 2 - time.monotonic()))
    kept = open_connections(lab, lab.team)
    if cause == "expired":
        time.sleep(max(0, expiry - time.monotonic()))
    else:
        node = lab.first if cause == "revoked here" else lab.second
        node.cli("token", "revoke", created["id"])
    expect_end(doomed)
    expect("connections of another token", still_open(kept), list(kept))
    expect_error("a request", lab.api(created["token"], "GET /v1/whoami"), 401, "unauthenticated")


class Operator(Agent):
    def __init__(self, lab: Lab, name: str) -> None:
        super().__init__(lab.first.binary, lab.scratch / name)
        self.lab = lab
        invitation = lab.first.json("invite", "--operator")
        self.invitation = invitation["id"]
        self.cli("login", invitation["token"])

    def open_sessions(self) -> dict[str, IsOpen]:
        program = ["env", *(f"{name}={text}" for name, text in self.env.items()), self.binary]
        command = ["exec", "-i", "team/echo.1", *GREETER]
        return {
            node.name: start_client(self.lab, [*program, "--peer", node.address, *command], "ready")
            for node in self.lab.nodes
        }

    def is_admitted(self, node: Node) -> bool:
        return self.cli("--peer", node.address, "ps", check=False).returncode == 0


def test_operator_removal(lab: Lab) -> None:
    lost, other = Operator(lab, "lost"), Operator(lab, "other")
    doomed, kept = lost.open_sessions(), other.open_sessions()

    def listed(node: Node, *flags: str) -> dict[str, bool]:
        return {
            item["invitation"]: item["removed"] for item in node.items("operator", "ls", *flags)
        }

    def check_removed() -> None:
        for node in lab.nodes:
            assert (lost.is_admitted(node), other.is_admitted(node)) == (False, True)
            assert listed(node) == {other.invitation: False}
            assert listed(node, "-a") == {lost.invitation: True, other.invitation: False}

    both = {lost.invitation: False, other.invitation: False}
    eventually("both operators", lambda: listed(lab.second), both)
    ids = {item["invitation"]: item["id"] for item in lab.second.items("operator", "ls")}
    lab.second.cli("operator", "rm", ids[lost.invitation])
    expect_end(doomed)
    check_removed()
    expect("sessions of the other operator", still_open(kept), list(kept))
    lab.restart_agents()
    check_removed()
