"""The cluster that the scenarios share, with a Docker client for each host."""

import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..common import Failure, expect, image_archive, wait_until
from ..common.hosts import Host, host_cluster
from .client import TIMEOUT, Client, Tools

# Each host has its own /run.
SOCKET = Path("/run/engine.sock")
BUSYBOX = "busybox:latest"


def daemon(on_start: str = ":") -> list[str]:
    """Return the command of a container that exits with 0 on SIGTERM."""
    return ["sh", "-ec", f"trap 'exit 0' TERM; {on_start}; sleep 1d & wait"]


def web_server(text: str) -> list[str]:
    """Return the command of a container that serves this text on port 80."""
    return daemon(f"echo {text} >/tmp/index.html; httpd -h /tmp")


def fetch(address: str, port: int, host: str = "test") -> str:
    request = urllib.request.Request(f"http://{address}:{port}/", headers={"Host": host})
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return str(response.read().decode().strip())
    except OSError as error:
        raise Failure(f"{request.full_url}: {error}") from error


class Cluster:
    def __init__(self, hosts: Sequence[Host], clients: Sequence[Client], scratch: Path) -> None:
        self.hosts = hosts
        self.clients = clients
        self.scratch = scratch

    def write(self, directory: str, files: dict[str, str]) -> Path:
        """Create a directory with these files, and return it."""
        path = self.scratch / directory
        for name, text in files.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_text(text)
        return path

    def describe(self) -> str:
        return self.hosts[0].cli("ps", "-a", check=False).stdout

    def reset(self) -> None:
        """Return to schedulable hosts without containers or jobs."""
        first, client = self.hosts[0], self.clients[0]
        first.cli("node", "uncordon", *(host.name for host in self.hosts))

        def empty() -> bool:
            if jobs := [job["id"] for job in first.items("jobs", "-a")]:
                first.cli("rm", *jobs)
            if containers := client.output("ps", "-aq").split():
                client.cli("rm", "-fv", *containers)
            for peer in self.clients:
                expect("containers", peer.request("GET", "/containers/json?all=1"), (200, []))
            return True

        wait_until("all containers to be removed", empty, TIMEOUT, interval=0.1)


@contextmanager
def docker_cluster(binary: Path, tools: Tools, scratch: Path) -> Iterator[Cluster]:
    with host_cluster(binary, 3, scratch, flags=[f"--docker-socket={SOCKET}"]) as hosts:
        clients = [Client(tools, it.path(SOCKET), it.directory / "client") for it in hosts]
        for client in clients:
            client.cli("load", "-i", image_archive("busybox"))
        yield Cluster(hosts, clients, scratch)
