"""Invalid input and slow clients must not end the network daemon or make it grow."""

import random
import re
import resource
import select
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from ..cluster import Cluster
from ..common import Failure, expect, run, wait_until
from ..volumes.steps import TIMEOUT, eventually
from .steps import (
    CURL,
    TUNNEL_PORT,
    WEB_HOST,
    client_on,
    daemon_pid,
    expect_direct,
    nodes,
    service_view,
    status,
)

pytestmark = pytest.mark.breadth

MIB = 1 << 20
SLOW_CLIENTS = 500
REQUEST = f"GET /large HTTP/1.1\r\nHost: {WEB_HOST}\r\n".encode()
QUERY = struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + b"\x03web\x00\x00\x01\x00\x01"
# The preface and an empty SETTINGS frame.
HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
HEADERS, END_HEADERS = 1, 4
FRAME_HEADER_BYTES = 9
STREAMS = 128
REQUESTS_MAX = 4096
# The type and the length of each WireGuard message.
MESSAGES = [(1, 148), (2, 92), (3, 64), (4, 32), (4, 1452)]


@contextmanager
def unharmed(cluster: Cluster, growth: int) -> Iterator[None]:
    """Check that the first host's daemon survives, and how much its peak memory grows."""
    host, pid = cluster.first, daemon_pid(cluster.first)
    process = host.path(Path("/proc", pid))

    def peak() -> int:
        return int(re.findall(r"VmHWM:\s+(\d+)", (process / "status").read_text())[0]) << 10

    (process / "clear_refs").write_text("5")
    before = peak()
    yield
    expect("pid of the daemon", daemon_pid(host), pid)
    if peak() - before > growth:
        raise Failure(f"the daemon grew by {(peak() - before) // MIB} MiB")
    expect_direct(cluster)
    expect("nodes that serve", client_on(cluster, host).served_by("web"), cluster.names)


def mutations(valid: bytes, count: int) -> Iterator[bytes]:
    """Yield the same truncated, altered and extended copies on every run."""
    rng = random.Random(40)
    for _ in range(count):
        data = bytearray(valid + rng.randbytes(rng.choice([0, 0, 8, 1200])))
        for _ in range(rng.randint(1, 4)):
            data[rng.randrange(len(data))] = rng.choice([0, 0xC0, 0xFF, rng.randrange(256)])
        yield bytes(data[: rng.choice([len(data), rng.randrange(len(data))])])


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + payload


def frame_kinds(data: bytes) -> Iterator[int]:
    while len(data) >= FRAME_HEADER_BYTES:
        yield data[3]
        data = data[FRAME_HEADER_BYTES + int.from_bytes(data[:3]) :]


def send(address: tuple[str, int], data: bytes, half_close: bool = True) -> bytes:
    """Send bytes on a new connection, and return the start of the answer, if any."""
    try:
        with socket.create_connection(address, TIMEOUT) as connection:
            # The server may close the connection before it has read everything.
            with suppress(ConnectionError):
                connection.sendall(data)
            if half_close:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_WR)
            with suppress(ConnectionError):
                return connection.recv(4096)
            return b""
    except OSError as error:
        raise Failure(f"{address} did not answer {data[:60]!r}: {error}") from error


def test_malformed_dns(cluster: Cluster) -> None:
    client = client_on(cluster, cluster.first)
    header = QUERY[:12]
    crafted = [
        header + b"\xc0\x0c\x00\x01\x00\x01",  # A name that points to itself.
        header + b"\x3f" + b"a" * 10,  # A label that is longer than the packet.
        header + (b"\x3f" + b"a" * 63) * 8 + b"\x00\x00\x01\x00\x01",
        header + b"\x00\x00\x01\x00\x01",  # The root.
        struct.pack("!6H", 1, 0x100, *[0xFFFF] * 4),
    ]
    # socat sends one datagram for each block of the file.
    file = cluster.scratch / "queries"
    file.write_bytes(b"".join(it.ljust(600, b"\0")[:600] for it in crafted))
    short = cluster.scratch / "short"
    short.write_bytes(b"".join(it.ljust(21, b"\0")[:21] for it in mutations(QUERY, 3000)))
    for source in (file, short):
        cluster.first.cli("cp", source, f"{client.name}:/tmp/{source.name}")
    with unharmed(cluster, 16 * MIB):
        client.sh("""
            server=169.254.1.1:53
            socat -u -b 600 /tmp/queries UDP4-SENDTO:$server
            for size in 21 7 4000; do socat -u -b $size /tmp/short UDP4-SENDTO:$server; done
            for file in /tmp/queries /tmp/short; do socat -u $file TCP:$server || true; done
        """)
        address = [service_view(cluster, "web")["address"]]
        eventually("an answer", lambda: client.dig("web"), address)


def test_malformed_tunnel(cluster: Cluster) -> None:
    rng = random.Random(40)
    with unharmed(cluster, 16 * MIB), socket.socket(type=socket.SOCK_DGRAM) as sender:
        target = (cluster.first.address, TUNNEL_PORT)
        for kind, length in MESSAGES:
            # Small receiver indices name sessions that exist.
            for index in range(1024):
                start = struct.pack("<II", kind, index)
                sender.sendto(start + rng.randbytes(length - len(start)), target)
            for data in mutations(struct.pack("<I", kind).ljust(length, b"\0"), 500):
                sender.sendto(data, target)
        for length in (0, 1, 2048, 2049, 65000):
            sender.sendto(b"\x04\0\0\0".ljust(length, b"\0")[:length], target)


def test_malformed_http(cluster: Cluster) -> None:
    address = (cluster.first.address, 80)
    post = REQUEST.replace(b"GET", b"POST")
    invalid = [
        b"\x16\x03\x01\x02\x00" + bytes(512),
        b"GET / HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a b\r\n\r\n",
        f"GET / HTTP/1.1\r\nHost: other:80@{WEB_HOST}\r\n\r\n".encode(),
        b"GET /" + b"a" * MIB + b" HTTP/1.1\r\n\r\n",
        REQUEST + b"X: y\r\n" * 100_000 + b"\r\n",
        REQUEST + b"X: " + b"y" * (32 * MIB),
        post + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        post + b"Content-Length: -1\r\n\r\n",
    ]
    with unharmed(cluster, 24 * MIB):
        for data in invalid:
            answer = send(address, data, half_close=False)
            expect(f"refusal of {data[:60]!r}", answer[:10] in (b"", b"HTTP/1.1 4"), True)
        send(address, post + b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffffff\r\n")
        for valid in (REQUEST + b"\r\n", HTTP2_START):
            for data in mutations(valid, 200):
                send(address, data)


def test_slow_clients(cluster: Cluster) -> None:
    """Half of the clients never finish their request, and half never read their response."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    with unharmed(cluster, SLOW_CLIENTS * MIB // 4), ExitStack() as connections:
        clients = [connections.enter_context(socket.socket()) for _ in range(SLOW_CLIENTS)]
        try:
            for number, client in enumerate(clients):
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                client.settimeout(TIMEOUT)
                client.connect((cluster.first.address, 80))
                client.sendall(REQUEST + b"\r\n" * (number % 2))
            # Until they are answered, these requests take turns of the round robin too.
            for client in clients[1::2]:
                client.recv(1, socket.MSG_PEEK)
            served = nodes(run(*CURL, f"http://{WEB_HOST}/[1-6]").stdout)
            expect("nodes that serve other clients", served, cluster.names)
            for client in clients[::2]:
                expect("end of an unfinished request", client.recv(100), b"")
        except OSError as error:
            raise Failure(f"a slow client's connection failed: {error}") from error


def test_many_streams(cluster: Cluster) -> None:
    """HTTP/2 clients begin more uploads than the proxy allows, and finish none."""
    # POST, http, and the path and host as literals. nginx waits for the body at this path.
    fields = [(0x04, b"/via?to=web"), (0x01, WEB_HOST.encode())]
    head = b"\x83\x86" + b"".join(bytes([index, len(text)]) + text for index, text in fields)
    streams = b"".join(frame(HEADERS, END_HEADERS, 2 * it + 1, head) for it in range(STREAMS))
    answer = partial(status, cluster.first, f"http://{WEB_HOST}")
    with unharmed(cluster, 256 * MIB):
        with ExitStack() as connections:
            received: dict[socket.socket, bytes] = {}
            for _ in range(REQUESTS_MAX // STREAMS + 4):
                client = socket.create_connection((cluster.first.address, 80), TIMEOUT)
                connections.enter_context(client).sendall(HTTP2_START + streams)
                received[client] = b""

            def has_response() -> bool:
                for client in select.select(list(received), [], [], 0)[0]:
                    received[client] += client.recv(1 << 16)
                return any(HEADERS in frame_kinds(it) for it in received.values())

            # An earlier request could take one of the slots, and then free it.
            wait_until("the proxy to refuse a stream", has_response, TIMEOUT, interval=0.2)
            expect("status of another request", answer(), "503")
        eventually("the proxy to recover", answer, "200")
