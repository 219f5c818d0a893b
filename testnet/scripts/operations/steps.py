"""The cluster setup and the common steps of the operations tests."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

from ..cluster import Cluster, Setup, load_busybox
from ..common import Arg, apt_install, run, wait_until
from ..common.hosts import Host
from ..common.unix_http import unix_connection
from ..frameworks.wire import Json, Reply, bearer, exchange, request
from ..network.lab import background
from ..volumes.steps import TIMEOUT, eventually, start_service

HTTPS_PORT = 8443
# These checks fail while the task has the file /tmp/broken.
CHECK = "test ! -e /tmp/broken"
HEALTH_CHECKED = [
    *("--health-cmd", CHECK, "--health-interval", "500ms"),
    *("--health-retries", "1", "--health-on-failure", "none"),
]
READY_CHECKED = ["--ready-cmd", CHECK, "--ready-interval", "500ms"]


def api(host: Host, route: str, body: object = None, token: str | None = None) -> Reply:
    """Send a request such as `GET /v1/jobs`: over HTTPS with a token, or else as root."""
    method, path = route.split()
    if token:
        tls = ssl.create_default_context(cafile=host.path(host.data / "http-cert.pem"))
        return request(f"{host.address}:{HTTPS_PORT}", method, path, body, bearer(token), tls)
    with unix_connection(host.socket, f"{route} on {host.name}") as connection:
        return exchange(connection, method, path, body, {})


def create_token(host: Host, role: str, *flags: str) -> str:
    return host.cli("token", "create", "-q", "--role", role, *flags).stdout.strip()


def problems(host: Host, token: str | None = None) -> list[Json]:
    return list(api(host, "GET /v1/problems", token=token).json()["items"])


def wait_for_problem(host: Host, code: str, subject: str, timeout: float = TIMEOUT) -> Json:
    def listed() -> Json | None:
        matches = (it for it in problems(host) if (it["code"], it["subject"]) == (code, subject))
        return next(matches, None)

    return wait_until(f"{host.name} to list {code} of {subject}", listed, timeout, interval=0.2)


def wait_for_no_problem(host: Host, subject: str) -> None:
    def codes() -> list[str]:
        return [problem["code"] for problem in problems(host) if problem["subject"] == subject]

    eventually(f"the problems of {subject} on {host.name}", codes, [], interval=0.1)


def on(host: Host) -> list[str]:
    return ["--constraint", f"node.hostname=={host.name}"]


def wait_until_ready(host: Host, job: str, replicas: int = 1) -> None:
    def ready() -> int:
        return int(host.read(f"jobs/{quote(job, safe='')}")["ready"])

    eventually(f"the ready replicas of {job}", ready, replicas)


def start_ready(cluster: Cluster, job: str, *flags: Arg, replicas: int = 1) -> None:
    """Start the idle service `NAME` or `NAMESPACE/NAME`, and wait until it is ready."""
    namespace, _, name = job.rpartition("/")
    start_service(cluster, name, "--namespace", namespace or "default", *flags, replicas=replicas)
    wait_until_ready(cluster.first, job, replicas)


def fail_checks(host: Host, job: str) -> None:
    host.cli("exec", job, "touch", "/tmp/broken")


def pass_checks(host: Host, job: str) -> None:
    host.cli("exec", job, "rm", "/tmp/broken")


def kill_agent(host: Host) -> None:
    run(*host.prefix, "kill", "-KILL", str(host.read("status")["pid"]))
    wait_until("the agent to exit", lambda: not host.is_up(), TIMEOUT, interval=0.2)


def wait_for_port(address: str, port: int) -> None:
    def accepts() -> bool:
        with socket.socket() as client:
            client.settimeout(1)
            return client.connect_ex((address, port)) == 0

    wait_until(f"a listener on {address}:{port}", accepts, TIMEOUT, interval=0.05)


@contextmanager
def port_held(host: Host, port: int) -> Iterator[None]:
    """Run a program on the host that listens on this TCP port."""
    # Only the network namespace is entered, so that nsenter does not fork.
    server: list[Arg] = ["busybox", "httpd", "-f", "-p", str(port), "-h", host.disk]
    with background(*host.prefix[:4], *server):
        wait_for_port(host.address, port)
        yield


@contextmanager
def uplink_down() -> Iterator[None]:
    """Drop all traffic from the hosts to the test's servers."""
    chain = "chain input { type filter hook input priority 0; iifname lan drop; }"
    run("nft", "-f", "-", stdin=f"table ip uplink {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete table ip uplink")


class HttpsHost(Host):
    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self.flags = [*self.flags, f"--http-listen={self.address}:{HTTPS_PORT}"]


def _install() -> None:
    apt_install("busybox-static", "curl", "openssl")


def _reset(cluster: Cluster) -> None:
    for receiver in cluster.powered[0].items("alert", "ls"):
        cluster.powered[0].cli("alert", "rm", receiver["name"])
    cluster.powered[0].cli("syslog", "rm", check=False)
    cluster.reset()


SETUP = Setup(
    hosts=[HttpsHost] * 3, disk_bytes=1 << 30, install=_install, prepare=load_busybox, reset=_reset
)
