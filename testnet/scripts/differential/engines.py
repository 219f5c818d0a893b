"""dockerd and a two-node Starling on one private network, and a project's checkout on each."""

import os
import shutil
import uuid
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..cluster import DOCKER_LISTEN, DOCKER_SOCKET, Setup, start_cluster
from ..common import Arg, Failure, apt_install, run, wait_until
from ..common.command import Result
from ..common.docker import DOCKER_PACKAGES, Docker
from ..common.hosts import GATEWAY, Host
from ..docker.client import install_tools
from ..network.lab import resolver
from .probe import Container, call_port, containers, image_archive
from .project import HOST_FILES, PORT_COUNT
from .steps import Client

DOCKER_ADDRESS = "192.0.2.100"
UNEDITED = "EDITED=0\n"
USER = 1000
TIMEOUT = 90

# The values of each subject and property. A service has one value for each replica.
Facts = dict[tuple[str, str], list[str]]


class HostWithHome(Host):
    """Has its own /home, so that a service on the wrong node does not find the project."""

    def power_on(self) -> None:
        super().power_on()
        (self.directory / "home").mkdir(exist_ok=True)
        run(*self.prefix, "mount", "--bind", self.directory / "home", "/home")


@dataclass(frozen=True)
class Engine:
    address: str
    prefix: Sequence[Arg]
    env: Mapping[str, str]
    programs: Mapping[Client, Sequence[Arg]]
    # The user's home directory, as the engine sees it and as this process does.
    home: Path
    home_outside: Path


@contextmanager
def engines(binary: Path) -> Iterator[tuple[Engine, Engine]]:
    """Yield dockerd and the first node of Starling, with the images loaded."""
    apt_install(*DOCKER_PACKAGES, "bind9-dnsutils", "dnsmasq-base")
    tools, archive = install_tools(), image_archive()
    setup = Setup(flags=[DOCKER_LISTEN], hosts=[HostWithHome] * 2)
    with (
        start_cluster(binary, setup) as cluster,
        # Lookups of unknown names would otherwise wait for a timeout.
        resolver(cluster.scratch, {"gateway.test": GATEWAY}),
        Docker(cluster.scratch / "docker", _connect_network(cluster.scratch)) as docker,
    ):
        # The originals may lie below /home.
        compose = shutil.copy(tools.compose, cluster.scratch)
        images = shutil.copy(archive, cluster.scratch)
        docker.cli("image", "load", "-i", images)
        for host in cluster.hosts:
            host.cli("image", "load", "-i", images)
        first, home = cluster.first, docker.directory / "user"
        programs = {client: [compose] for client in Client}
        yield (
            Engine(DOCKER_ADDRESS, docker.prefix, docker.env, programs, home, home),
            Engine(
                first.address,
                first.prefix,
                {**first.env, "DOCKER_HOST": f"unix://{DOCKER_SOCKET}"},
                {**programs, Client.NATIVE: [first.binary, "compose"]},
                Path("/home/user"),
                first.directory / "home/user",
            ),
        )


def _connect_network(scratch: Path) -> list[Arg]:
    """Create dockerd's network namespace, and return the command prefix that enters it."""
    file = scratch / "docker.net"
    file.touch()
    run("unshare", f"--net={file}", "ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "reference", "type", "veth", "peer", "name", "eth0", "netns", file)
    run("ip", "link", "set", "reference", "master", "lan", "up")
    prefix: list[Arg] = ["nsenter", f"--net={file}"]
    setup = (
        f"link set eth0 up\naddress add {DOCKER_ADDRESS}/24 dev eth0\n"
        f"route add default via {GATEWAY}\n"
    )
    run(*prefix, "ip", "-batch", "-", stdin=setup)
    return prefix


class Checkout:
    """A project's directory on one engine. An ordinary user owns it, and root runs the clients."""

    def __init__(self, engine: Engine, name: str, first_port: int) -> None:
        self._engine = engine
        self.name = name
        self._ports = range(first_port, first_port + PORT_COUNT)
        self._directory = engine.home_outside / name
        self._tag = f"tag-{uuid.uuid4().hex[:12]}"
        self._before: list[Container] = []
        self.write(dict.fromkeys([*HOST_FILES, "service.env"], UNEDITED))
        self.write({".env": f"TAG={self._tag}\n"})
        for path in (engine.home_outside, self._directory, *self._directory.rglob("*")):
            os.chown(path, USER, USER)

    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            path = self._directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def edited(self) -> list[str]:
        return [name for name in HOST_FILES if (self._directory / name).read_text() != UNEDITED]

    def containers(self) -> list[Container]:
        return containers(self._tag)

    def compose(self, client: Client, argv: Sequence[str], **variables: str) -> Result:
        self._before = self.containers()
        engine, directory = self._engine, self._engine.home / self.name
        command = [*engine.prefix, "env", "-C", directory, *engine.programs[client], *argv]
        env = {**engine.env, **variables, "PWD": str(directory)}
        return run(*command, check=False, timeout=TIMEOUT, env=env)

    def observe(self) -> Facts:
        def attempt() -> Facts:
            try:
                return self._facts()
            except OSError as error:
                raise Failure(str(error)) from error

        return wait_until("the containers to listen", attempt)

    def _facts(self) -> Facts:
        facts: Facts = defaultdict(list)
        running = self.containers()
        for container in running:
            kept = {"process": "kept"} if container in self._before else {}
            for key, value in (container.facts(self.name, running) | kept).items():
                facts[container.service, key].append(value)
        for port in self._ports:
            answer = call_port(self._engine.address, port)
            facts["port", str(port)] = [answer.removeprefix(f"{self._tag} ")]
        for path in self._directory.rglob("*"):
            if path.name != ".env":
                status = path.stat()
                content = path.read_text() if path.is_file() else ""
                value = f"{status.st_uid}:{status.st_gid} {status.st_mode:o} {content}"
                facts["host", str(path.relative_to(self._directory))] = [value]
        return {key: sorted(values) for key, values in facts.items()}
