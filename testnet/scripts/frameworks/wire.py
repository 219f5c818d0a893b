"""A small HTTP client, and a RecordIO reader that enforces the strictest client's framing."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

from ..common import Failure, expect

Json = dict[str, Any]
Headers = Mapping[str, str]

SCHEDULER = "/api/v1/scheduler"
JSON_TYPE = {"Content-Type": "application/json"}
TIMEOUT = 30


def bearer(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


@dataclass(frozen=True)
class Reply:
    status: int
    text: str

    def expect(self, what: str, status: int) -> "Reply":
        expect(f"status of {what} (body {self.text[:300]!r})", self.status, status)
        return self

    def json(self) -> Any:
        return json.loads(self.expect("the request", 200).text)


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str, body: object, headers: Headers
) -> Reply:
    """Send one request. A body other than bytes or None is sent as JSON."""
    if body is not None and not isinstance(body, bytes):
        body, headers = json.dumps(body).encode(), {**JSON_TYPE, **headers}
    connection.request(method, path, body, dict(headers))
    response = connection.getresponse()
    if response.getheader("Mesos-Stream-Id"):
        # An event stream has no end to wait for.
        return Reply(response.status, "")
    return Reply(response.status, response.read().decode(errors="replace"))


def request(
    address: str,
    method: str,
    path: str,
    body: object = None,
    headers: Headers | None = None,
    tls: ssl.SSLContext | None = None,
) -> Reply:
    """Send one request on a new connection."""
    connection = (
        http.client.HTTPSConnection(address, timeout=TIMEOUT, context=tls)
        if tls
        else http.client.HTTPConnection(address, timeout=TIMEOUT)
    )
    try:
        with closing(connection):
            return exchange(connection, method, path, body, headers or {})
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{method} {address}{path}: {error!r}") from error


class Subscription:
    """A SUBSCRIBE call. Iteration yields its events and ends at the final chunk."""

    def __init__(self, address: str, info: Json, token: str | None) -> None:
        call = {
            "type": "SUBSCRIBE",
            "framework_id": info.get("id"),
            "subscribe": {"framework_info": info},
        }
        self._stream = http.client.HTTPConnection(address, timeout=TIMEOUT)
        self._stream.request("POST", SCHEDULER, json.dumps(call), JSON_TYPE | bearer(token))
        self._socket: socket.socket = self._stream.sock
        self.response = self._stream.getresponse()
        if self.response.status != 200:
            Reply(self.response.status, self.response.read().decode()).expect("SUBSCRIBE", 200)
        expect("Transfer-Encoding", self.response.getheader("Transfer-Encoding"), "chunked")
        stream_id = self.response.getheader("Mesos-Stream-Id", "")
        self.headers = bearer(token) | {"Mesos-Stream-Id": stream_id}
        self._calls = http.client.HTTPConnection(address, timeout=TIMEOUT)

    def __iter__(self) -> Iterator[Json]:
        # Reads below the HTTP library, which would hide the chunk boundaries.
        file = self.response.fp
        while True:
            line = file.readline()
            if not line:
                raise ConnectionError("the stream ended without a final chunk")
            size = int(line, 16)
            if size == 0:
                return
            chunk = file.read(size + 2)
            if len(chunk) < size + 2:
                raise ConnectionError("the stream ended inside a chunk")
            length, _, record = chunk[:size].partition(b"\n")
            if length != b"%d" % len(record) or b"\n" in record or not record.isascii():
                raise Failure(f"a chunk is not exactly one ASCII record: {chunk[:300]!r}")
            yield json.loads(record)

    def send(self, call: Json) -> Reply:
        """Send a call on a persistent connection. Not thread-safe."""
        return exchange(self._calls, "POST", SCHEDULER, call, self.headers)

    def disconnect(self) -> None:
        """End the stream, and wake a thread that is reading it."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.disconnect()
        self._stream.close()
        self._calls.close()
