"""Cases that send traffic through published ports.

This process holds both ends: a socket in the container's network namespace, and one in that of a
client. Neither engine reports on itself, and the image needs no server.
"""

import ctypes
import os
import re
import select
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ..common import Failure
from .engine import CLIENT_ADDRESS, LAN_ADDRESSES, Engine, Facts
from .scenarios import IDLE, Scenario

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
FIRST, SECOND, IPV6 = LAN_ADDRESSES
PORT = 9000
TARGETS = (8000, 8001)
RANGE = range(20000, 21100)
TIMEOUT = 2
# Longer than the 30 s after which many proxies close an idle or half-closed connection.
IDLE_SECONDS = 35
# More than the MTU.
LARGE_DATAGRAM = 4000
NO_ANSWER = "no answer"
SCRIPT = f"readlink /proc/self/ns/net >/out/network; {IDLE}"


class Sockets:
    """Creates sockets in one network namespace, and closes them at the end of `cleanup`."""

    def __init__(self, namespace: Path, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self._thread = cleanup.enter_context(ThreadPoolExecutor(1))
        with namespace.open("rb") as file:
            if self._thread.submit(ctypes.CDLL(None).setns, file.fileno(), 0).result() != 0:
                raise Failure(f"cannot enter {namespace}")

    def _create(self, address: str, kind: int) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        created = self._thread.submit(socket.socket, family, kind).result()
        created.settimeout(TIMEOUT)
        return self._cleanup.enter_context(created)

    def listen(self, port: int, kind: int) -> socket.socket:
        server = self._create("::", kind)
        server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        server.bind(("::", port))
        if kind == TCP:
            server.listen()
        return server

    def connect(self, address: str, port: int, kind: int) -> socket.socket:
        """A connected UDP socket accepts replies only from the address and port that it called."""
        client = self._create(address, kind)
        client.connect((address, port))
        return client


@contextmanager
def _sockets(engine: Engine) -> Iterator[tuple[Sockets, Sockets, Sockets]]:
    """Yield the container, its host and a client on the host's LAN."""
    namespaces = (_container_network(engine), engine.network.host, engine.network.client)
    try:
        with ExitStack() as cleanup:
            container, host, client = (Sockets(path, cleanup) for path in namespaces)
            yield container, host, client
    except OSError as error:
        raise Failure(f"{type(engine.daemon).__name__}: {error!r}") from error


def _container_network(engine: Engine) -> Path:
    name = (engine.files / "user/network").read_text().strip()
    for link in Path("/proc").glob("[0-9]*/ns/net"):
        with suppress(OSError):
            # Only the container's first process is sure to stay.
            status = link.parent.with_name("status")
            if os.readlink(link) == name and re.search(r"NSpid:.*\t1\n", status.read_text()):
                return link
    raise Failure(f"no process is in the container's network, {name}")


def _outcome(action: Callable[..., str], *args: object) -> str:
    """Return the result of the action, or its error."""
    try:
        return action(*args)
    except TimeoutError:
        return NO_ANSWER
    except OSError as error:
        return os.strerror(error.errno or 0)


def _first_ready(servers: Sequence[socket.socket], client: socket.socket) -> socket.socket:
    """Return the server that the client has reached, or raise the client's error."""
    ready = select.select([*servers, client], [], [], TIMEOUT)[0]
    if not ready:
        raise TimeoutError
    if ready[0] is client:
        client.recv(1)
        raise TimeoutError
    return ready[0]


def _call(source: Sockets, address: str, port: int, servers: Sequence[socket.socket]) -> str:
    """Exchange a message. Return the server's port, and whether it saw the client's address."""
    with source.connect(address, port, servers[0].type) as client:
        client.send(b"request")
        server = _first_ready(servers, client)
        if server.type == TCP:
            connection, peer = server.accept()
            with connection:
                connection.settimeout(TIMEOUT)
                connection.send(connection.recv(100))
        else:
            request, peer = server.recvfrom(100)
            server.sendto(request, peer)
        seen = "the client" if peer[0] == f"::ffff:{CLIENT_ADDRESS}" else "another address"
        return f"{client.recv(100).decode()} reached {server.getsockname()[1]} from {seen}"


def addresses(engine: Engine) -> Facts:
    facts = {}
    with _sockets(engine) as (container, host, client):
        calls = [("lan", client, address) for address in LAN_ADDRESSES]
        calls += [("host", host, address) for address in (*LAN_ADDRESSES, "127.0.0.1", "::1")]
        for protocol, kind in [("tcp", TCP), ("udp", UDP)]:
            servers = [container.listen(port, kind) for port in TARGETS]
            for place, source, address in calls:
                key = f"{protocol}.{place}.{address}"
                facts[key] = _outcome(_call, source, address, PORT, servers)
    return facts


def udp_range(engine: Engine) -> Facts:
    def reached(port: int) -> str:
        with container.listen(port, UDP) as server:
            _call(client, FIRST, port, [server])
        return "answers"

    with _sockets(engine) as (container, _, client):
        facts = {f"port.{port}": _outcome(reached, port) for port in (RANGE[0] - 1, RANGE.stop)}
        # Each silent port would cost a timeout.
        failed = next((port for port in RANGE if _outcome(reached, port) != "answers"), None)
    return facts | {"first-failed-port": str(failed)}


def _datagram(receiver: socket.socket) -> str:
    return f"{len(receiver.recv(65536))} bytes"


def udp_replies(engine: Engine) -> Facts:
    facts = {}
    with _sockets(engine) as (container, _, lan):
        server = container.listen(TARGETS[0], UDP)
        clients = [lan.connect(FIRST, PORT, UDP) for _ in range(2)]
        peers = []
        for number, client in enumerate(clients):
            client.send(bytes(LARGE_DATAGRAM))
            request, peer = server.recvfrom(65536)
            facts[f"request.{number}"] = f"{len(request)} bytes"
            peers.append(peer)
        for size in (1, 0, LARGE_DATAGRAM):
            for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
                server.sendto(bytes(size * (number + 1)), peer)
                facts[f"reply.{size}.{number}"] = _outcome(_datagram, client)
    return facts


def _send_and_close(sender: socket.socket, receiver: socket.socket) -> str:
    """Close one direction after a message, and return what arrives before the end of the file."""
    sender.sendall(bytes(10000))
    sender.shutdown(socket.SHUT_WR)
    chunks = iter(lambda: receiver.recv(65536), b"")
    return f"{sum(map(len, chunks))} bytes"


def idle_and_half_closed(engine: Engine) -> Facts:
    facts = {}
    with _sockets(engine) as (container, host, lan), ExitStack() as cleanup:
        server = container.listen(TARGETS[0], TCP)
        # The sender and the receiver of each direction that stays open.
        later = {}
        for source, address in [(lan, FIRST), (lan, IPV6), (host, "127.0.0.1")]:
            for closer in ("nobody", "client", "server"):
                client = source.connect(address, PORT, TCP)
                accepted = cleanup.enter_context(server.accept()[0])
                accepted.settimeout(TIMEOUT)
                for sender, ends in [
                    ("client", (client, accepted)),
                    ("server", (accepted, client)),
                ]:
                    key = f"{address}.{closer}-closes-first.{sender}-sends"
                    if sender == closer:
                        facts[key] = _outcome(_send_and_close, *ends)
                    else:
                        later[key] = ends
        time.sleep(IDLE_SECONDS)
        return facts | {key: _outcome(_send_and_close, *ends) for key, ends in later.items()}


def _publish(*mappings: str) -> str:
    return " ".join(f"-p {mapping}{end}" for mapping in mappings for end in ("", "/udp"))


SPAN = f"{RANGE[0]}-{RANGE[-1]}"
PORT_SCENARIOS = [
    Scenario(_publish("9000:8000"), SCRIPT, addresses),
    Scenario(_publish(f"{FIRST}:9000:8000", f"{SECOND}:9000:8001"), SCRIPT, addresses),
    Scenario(_publish("0.0.0.0:9000:8000", "[::]:9000:8000"), SCRIPT, addresses),
    Scenario(_publish("0.0.0.0:9000:8000"), SCRIPT, addresses),
    Scenario("-p 9000:8000/udp", SCRIPT, udp_replies),
    Scenario("-p 9000:8000", SCRIPT, idle_and_half_closed),
    Scenario(f"-p 0.0.0.0:{SPAN}:{SPAN}/udp", SCRIPT, udp_range, many_ports=True),
]
