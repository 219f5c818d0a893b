"""The common steps of the network tests.

n1 and n2 are on one bridge, and n3 is behind NAT. Two jobs run on every node throughout: `web`,
which has an ingress port and a route, and `client`, in which the scenarios run their commands.
"""

import json
import re
import shlex
import socket
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from ..cluster import Cluster
from ..common import Agent, Arg, Failure, expect, run, wait_until
from ..common.command import Result
from ..common.hosts import Host
from ..volumes.steps import RUN, TIMEOUT, eventually
from .lab import background
from .toolbox import TOOLBOX

WEB_PORT = 8080
WEB_HOST = "web.test"
# One node orders both certificates, so another node must answer at least one challenge.
ACME_HOSTS = {"one.test": "192.0.2.1", "two.test": "192.0.2.2"}
# Each host's Ingress asks for a certificate with these annotations.
ANNOTATED_HOSTS = {
    "cluster-issuer.test": {"cert-manager.io/cluster-issuer": "letsencrypt"},
    "tls-acme.test": {"kubernetes.io/tls-acme": "true"},
}
RECORDS = {**ACME_HOSTS, WEB_HOST: "192.0.2.1", "site.test": "192.0.2.2"}
RECORDS |= dict.fromkeys(ANNOTATED_HOSTS, "192.0.2.1")
RECORDS |= dict.fromkeys(["retried.test", "limited.test"], "192.0.2.1")
TUNNEL_PORT = 7829
# So many requests miss one of three replicas once in 10^10 runs.
SAMPLES = 60
CURL = ["curl", "-fsS", "--max-time", "20"]
CHECKED = ["--ready-http", "80", "--ready-interval", "200ms"]
IDLE = ["sh", "-c", "trap exit TERM; sleep 1d & wait"]
SHARED_JOBS = {"web", "client"}


def on(host: Host) -> list[str]:
    return ["--replicas", "1", "--constraint", f"node.hostname=={host.name}"]


def replies(output: str) -> list[dict[str, str]]:
    """Parse what the toolbox's nginx answered to a series of requests."""
    return [json.loads(it) for it in re.findall(r"\{.*?\}", output, re.DOTALL)]


def sampling(url: str) -> list[str]:
    """Return a command that makes SAMPLES requests, each on a new connection."""
    return [*CURL, "--fail-early", "-H", "Connection: close", f"{url}/[1-{SAMPLES}]"]


def nodes(output: str) -> set[str]:
    return {it["node"] for it in replies(output)}


def hey(url: str, *flags: str) -> list[str]:
    """Return a command that sends 80 requests a second until SIGINT, and never retries."""
    return ["hey", "-z", "1h", "-c", "4", "-q", "20", "-disable-keepalive", *flags, url]


def expect_no_failure(what: str, report: str) -> None:
    """Check the report of `hey`."""
    codes = Counter({code: int(n) for code, n in re.findall(r"\[(\d+)\]\s+(\d+) resp", report)})
    errors = report.partition("Error distribution:")[2].strip()
    if errors or set(codes) != {"200"}:
        raise Failure(f"{what}: status codes {dict(codes)}, errors: {errors[:1500] or 'none'}")


def exchange(client: socket.socket) -> str:
    """Send a datagram to the toolbox's UDP server, and return the node that answers."""
    client.settimeout(TIMEOUT)
    try:
        client.send(b"\n")
        return client.recv(100).decode().strip()
    except OSError as error:
        raise Failure(f"no answer over UDP: {error}") from error


def daemon_pid(host: Host) -> str:
    """Return the pid of the network daemon in the host's PID namespace."""
    return run(*host.prefix, "pgrep", "--exact", "starling-net").stdout.strip()


@contextmanager
def port_forward(agent: Agent, job: str, port: int, *flags: str) -> Iterator[str]:
    """Forward a free port of the test's own loopback interface, and yield its address."""
    env = [f"{name}={value}" for name, value in agent.env.items()]
    command: list[Arg] = [agent.binary, "port-forward", *flags, job, f"0:{port}", "--json"]
    prefix = [] if isinstance(agent, Host) else agent.prefix
    with background(*prefix, "env", *env, *command) as process:
        assert process.stdout
        line = process.stdout.readline()
        if '"local"' not in line:
            raise Failure(f"port-forward printed {line!r}")
        yield json.loads(line)["local"]


class Task:
    """A running replica, and the host through which commands reach it."""

    def __init__(self, host: Host, name: str, address: str) -> None:
        self.host = host
        self.name = name
        self.address = address

    def run(self, *argv: str, check: bool = True) -> Result:
        return self.host.cli("exec", self.name, *argv, check=check)

    def sh(self, script: str) -> str:
        return self.run("sh", "-ec", script).stdout.strip()

    def get(self, target: str) -> dict[str, str]:
        return dict(json.loads(self.run(*CURL, f"http://{target}").stdout))

    def served_by(self, target: str) -> set[str]:
        return nodes(self.run(*sampling(f"http://{target}")).stdout)

    def dig(self, *query: str) -> list[str]:
        return sorted(self.run("dig", "+short", "+tries=1", *query).stdout.splitlines())

    def dns_status(self, *query: str) -> str:
        return str(re.findall(r"status: (\w+)", self.run("dig", "+tries=1", *query).stdout)[0])

    def expect_blocked(self, *targets: str) -> None:
        """Check that no TCP connection to these `ADDRESS:PORT` is established."""
        attempt = "curl -s -o /dev/null -m 1 -w '%{num_connects}' http://$it"
        script = f"for it in {shlex.join(targets)}; do echo $it=$({attempt}) & done; wait"
        connected = dict(line.split("=") for line in self.sh(script).splitlines())
        expect(f"connections from {self.name}", connected, dict.fromkeys(targets, "0"))

    def log(self) -> list[str]:
        return self.host.cli("logs", self.name).stdout.splitlines()

    def bridge_address(self) -> str:
        [link] = json.loads(self.sh("ip -json -4 address show eth1"))
        return str(link["addr_info"][0]["local"])


def start_service(cluster: Cluster, name: str, *flags: Arg, command: Sequence[str] = ()) -> None:
    """Submit a service of the toolbox image. By default it runs the toolbox's servers."""
    options = ["-d", "--name", name, "-e", f"JOB={name}", *flags]
    cluster.first.cli(*RUN, *options, TOOLBOX, *command)


def service_view(cluster: Cluster, name: str, host: Host | None = None) -> dict[str, Any]:
    """Return a host's view of `NAME` or `NAMESPACE/NAME`."""
    for item in (host or cluster.first).listed("services"):
        if f"{item['namespace']}/{item['name']}".removeprefix("default/") == name:
            return item
    raise Failure(f"no service {name}")


def pool_of(cluster: Cluster, name: str, host: Host | None = None) -> list[str]:
    """Return the node of each replica to which a host sends connections."""
    return sorted(
        it["node"] for it in service_view(cluster, name, host)["endpoints"] if it["ready"]
    )


def ready_tasks(cluster: Cluster, name: str, count: int = 1) -> dict[str, Task]:
    """Wait until every host uses this many replicas, and return them by node."""
    for host in cluster.hosts:

        def is_ready(host: Host = host) -> bool:
            endpoints = service_view(cluster, name, host)["endpoints"]
            expect("ready", [it["ready"] for it in endpoints], [True] * count)
            return True

        wait_until(f"{host.name} to use the replicas of {name}", is_ready, TIMEOUT, 0.1)
    return tasks_of(cluster, name)


def tasks_of(cluster: Cluster, name: str) -> dict[str, Task]:
    hosts = {host.name: host for host in cluster.hosts}
    namespace = "".join(name.rpartition("/")[:2])
    return {
        it["node"]: Task(hosts[it["node"]], namespace + it["task"], it["address"])
        for it in service_view(cluster, name)["endpoints"]
    }


def only_task(cluster: Cluster, name: str) -> Task:
    """Wait for the only replica of a job."""
    [task] = ready_tasks(cluster, name).values()
    return task


def client_on(cluster: Cluster, host: Host) -> Task:
    return tasks_of(cluster, "client")[host.name]


def paths_of(cluster: Cluster, host: Host) -> dict[str, str]:
    """Return `direct`, `down` or the relay's name for each peer of a host."""
    peers = host.read("overlay")["peers"]
    return {it["node"]: it["relay"] or it["path"] for it in peers}


def expect_direct(cluster: Cluster) -> None:
    for host in cluster.hosts:
        expected = dict.fromkeys(cluster.names - {host.name}, "direct")
        eventually(f"the paths of {host.name}", partial(paths_of, cluster, host), expected)


def wait_until_connected(cluster: Cluster) -> None:
    def is_connected() -> bool:
        expect_connected(cluster)
        return True

    wait_until("all replicas to be reachable", is_connected, TIMEOUT)


def expect_connected(cluster: Cluster) -> None:
    """Check that each node's client reaches the replicas of `web` on all nodes by name."""
    for task in tasks_of(cluster, "client").values():
        expect(f"nodes that serve {task.host.name}", task.served_by("web"), cluster.names)


@contextmanager
def under_load(cluster: Cluster, host: Host, url: str) -> Iterator[None]:
    """Send requests from a container during the block, and check that none fails."""
    stop = ["--stop-signal", "SIGINT", "--stop-timeout", "30"]
    start_service(cluster, "load", *on(host), *stop, command=hey(url))
    only_task(cluster, "load")
    yield
    host.cli("stop", "load")
    expect_no_failure(f"requests to {url}", host.cli("logs", "load").stdout)


def reset(cluster: Cluster) -> None:
    """Return to connected hosts that run only the shared jobs."""
    cluster.recover()
    jobs = cluster.first.listed("jobs", all="true")
    if extra := [job["id"] for job in jobs if job["name"] not in SHARED_JOBS]:
        cluster.first.cli("rm", *extra)
    expect_direct(cluster)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: ready_tasks(cluster, name, len(cluster.hosts)), SHARED_JOBS))


def fetch(host: Host, url: str, *flags: Arg) -> str:
    """Request a URL from this host, whatever its name resolves to."""
    return run(*CURL, "--connect-to", f"::{host.address}:", *flags, url).stdout


def status(host: Host, url: str, *flags: Arg) -> str:
    return fetch(host, url, "--no-fail", "-o", "/dev/null", "-w", "%{http_code}", *flags)


def save_authority(cluster: Cluster) -> Path:
    """Return a file with the output of `cluster ca`."""
    file = cluster.scratch / "cluster-ca.pem"
    file.write_text(cluster.first.cli("cluster", "ca").stdout)
    return file


@contextmanager
def entry_node(host: Agent) -> Iterator[None]:
    host.cli("node", "label", host.name, "starling.entry")
    try:
        yield
    finally:
        host.cli("node", "label", host.name, "--rm", "starling.entry")
