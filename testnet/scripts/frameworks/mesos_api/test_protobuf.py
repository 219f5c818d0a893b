"""Content negotiation, and protobuf that no client library would send.

The field numbers are those of Mesos's v1 mesos.proto, scheduler.proto and executor.proto.
"""

import http.client
import json
from contextlib import closing, suppress

import pytest

from ..framework import Raw
from ..mesos import Mesos
from ..messages import resources, task, value
from ..test_protocol import SUBSCRIBE, expect_statuses
from ..wire import SCHEDULER, TIMEOUT, bearer
from .protobuf import field, varint

pytestmark = pytest.mark.breadth

JSON = "application/json"
PROTOBUF = "application/x-protobuf"
BYTES_MAX = 8 << 20
VALUES_MAX = 400_000
UNKNOWN_FIELD = 1000


def id_field(number: int, text: str) -> bytes:
    return field(number, field(1, text.encode()))


def subscribe(info: bytes) -> bytes:
    return field(2, 1) + field(3, field(1, info))


def invalid_variants(call: bytes) -> dict[str, bytes]:
    """Return corruptions of a valid call. Field 1 is an id in both APIs."""
    return {
        "empty": b"",
        "json": b'{"type":"SUBSCRIBE"}',
        "truncated": call[:-1],
        "field-zero": call + b"\0\0",
        "unknown-wire-type": call + b"\x0f",
        "number-for-a-message": call + field(1, 1),
        "overlong-varint": call + varint(UNKNOWN_FIELD << 3) + b"\xff" * 11 + b"\x01",
        "length-beyond-the-body": call + b"\x0a" + varint(1 << 62),
        "nested-groups": call + varint(UNKNOWN_FIELD << 3 | 3) * 100_000,
    }


def test_content_type_and_accept_are_independent(mesos: Mesos) -> None:
    bodies = {JSON: json.dumps(SUBSCRIBE), PROTOBUF: subscribe(field(1, b"root") + field(2, b"f"))}
    encodings = {None: JSON, "*/*": JSON, f"{PROTOBUF}, {JSON}": JSON, JSON: JSON}
    encodings |= {PROTOBUF: PROTOBUF, f"{JSON};q=0, {PROTOBUF}": PROTOBUF}
    address = mesos.nodes[1].mesos
    for content_type, body in bodies.items():
        for accept, encoding in encodings.items():
            headers = {"Content-Type": content_type} | ({"Accept": accept} if accept else {})
            with closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
                connection.request("POST", SCHEDULER, body, headers | bearer(mesos.token))
                reply = connection.getresponse()
                assert (reply.status, reply.getheader("Content-Type")) == (200, encoding), headers
                event = reply.read(int(reply.readline()))
            if encoding == JSON:
                assert json.loads(event)["type"] == "SUBSCRIBED"
            else:
                assert event.startswith(field(1, 1))

    headers = bearer(mesos.token) | {"Content-Type": PROTOBUF}
    refused = [
        ("Accept of HTML", bodies[PROTOBUF], headers | {"Accept": "text/html"}, 406),
        ("XML", bodies[PROTOBUF], headers | {"Content-Type": "application/xml"}, 415),
        ("no token", bodies[PROTOBUF], {"Content-Type": PROTOBUF}, 401),
    ]
    expect_statuses(address, refused)


def test_malformed_scheduler_calls(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    framework = Raw(mesos, node)
    sender = id_field(1, framework.id)

    def kill(body: bytes) -> bytes:
        return sender + field(2, 6) + field(6, body)

    valid = kill(id_field(1, "unknown"))
    bodies = invalid_variants(valid) | {
        "no type": sender,
        "no body": sender + field(2, 6),
        "no task id": kill(b""),
        "id without a value": kill(field(1, b"")),
        "invalid UTF-8": kill(field(1, field(1, b"\xff"))),
    }
    headers = bearer(mesos.token) | {"Content-Type": PROTOBUF}
    stream = headers | framework.subscription.headers
    cases = [
        *((name, body, stream, 400) for name, body in bodies.items()),
        ("framework without a name", subscribe(field(1, b"root")), headers, 400),
        ("framework without a user", subscribe(field(2, b"name")), headers, 400),
        ("unknown field", valid + field(UNKNOWN_FIELD, b"\xff"), stream, 202),
    ]
    expect_statuses(node.mesos, cases)
    framework.status("unknown", "TASK_LOST")


def test_oversized_scheduler_calls(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    framework = Raw(mesos, node)
    headers = framework.subscription.headers | {"Content-Type": PROTOBUF}

    def post(body: object) -> int:
        with closing(http.client.HTTPConnection(node.mesos, timeout=TIMEOUT)) as connection:
            # The server may answer and close before it has read the body.
            with suppress(ConnectionError):
                connection.request("POST", SCHEDULER, body, headers)
            return connection.getresponse().status

    def request_call(entries: int, padding: int = 0) -> bytes:
        """Each entry is an empty message, which takes two bytes."""
        call = id_field(1, framework.id) + field(2, 11) + field(11, field(1, b"") * entries)
        return call + field(UNKNOWN_FIELD, bytes(padding))

    assert post(request_call(VALUES_MAX + 1)) == 413
    assert post(request_call(1, BYTES_MAX)) == 413
    # An iterable body is sent in chunks, with no length to check in advance.
    assert post(iter([request_call(1, BYTES_MAX)])) == 413
    assert post(request_call(VALUES_MAX // 10)) == 202
    assert post(request_call(1, BYTES_MAX - 1024)) == 202


def test_malformed_and_oversized_executor_calls(mesos: Mesos) -> None:
    """Only an executor may use its endpoint, so one posts the bodies with curl."""
    node = mesos.nodes[1]
    framework = Raw(mesos, node)
    sender = id_field(1, "curl") + id_field(2, framework.id)

    def message(data: bytes) -> bytes:
        return sender + field(3, 3) + field(6, field(2, data))

    def update(fields: bytes) -> bytes:
        status = id_field(1, "t") + field(9, 2) + field(11, bytes(16)) + fields
        return sender + field(3, 2) + field(5, field(1, status))

    # Empty `container_status.network_infos`.
    networks = field(13, field(1, b"") * (VALUES_MAX + 1))
    cases = {name: (body, 400) for name, body in invalid_variants(message(b"data")).items()} | {
        "no-state": (update(b""), 400),
        "too-many-values": (update(field(2, 1) + networks), 413),
        "too-many-bytes": (message(bytes(BYTES_MAX)), 413),
    }
    directory = mesos.scratch / "executor-calls"
    directory.mkdir()
    for name, (body, _) in cases.items():
        (directory / name).write_bytes(body)
    (directory / "subscribe").write_bytes(sender + field(3, 1) + field(4, b""))
    script = f"""
        post() {{
            curl -s -m{TIMEOUT} -o/dev/null -w "$1 %{{http_code}}\\n" -H "Content-Type: $3" \\
                -H "Accept: $4" --data-binary @{directory}/$2 $MESOS_AGENT_ENDPOINT/api/v1/executor
        }}
        for name in {" ".join(cases)}; do post $name $name {PROTOBUF} {PROTOBUF}; done
        post content-type subscribe text/plain {PROTOBUF}
        post accept subscribe {PROTOBUF} text/plain
    """
    executor = {"executor_id": value("curl"), "command": value(script), "resources": resources()}
    framework.launch(node, task("t", None, executor=executor))
    framework.inbox.first("FAILURE")
    lines = framework.executor_output(node).splitlines()
    statuses = {name: int(status) for name, status in map(str.split, lines)}
    expected = {name: status for name, (_, status) in cases.items()}
    assert statuses == expected | {"content-type": 415, "accept": 406}
