"""The cluster on which the end-to-end tests run, and how a suite configures it."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .common import (
    Arg,
    Failure,
    apt_install,
    expect,
    image_archive,
    image_name,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, Host, HostKind, host_cluster, wait_for_members
from .common.namespaces import private_namespaces
from .common.venv import venv_python
from .docker.client import Client, install_tools
from .hardware import Hardware
from .kubernetes.install import install_kubectl
from .kubernetes.kubectl import IMAGE, LISTEN, WORKLOADS, Kubectl, write_kubeconfig
from .network.lab import own_resolv_conf

TIMEOUT = 40
# Each host has its own /run.
DOCKER_SOCKET = Path("/run/engine.sock")
DOCKER_LISTEN = f"--docker-socket={DOCKER_SOCKET}"
LOG_CHARS = 2500


class Cluster:
    """Hosts that form a cluster, and a directory that they all see."""

    def __init__(self, hosts: Sequence[Host], scratch: Path) -> None:
        self.hosts = list(hosts)
        self.scratch = scratch
        self.first = hosts[0]
        self.names = {host.name for host in hosts}
        # Unwound before the hosts shut down.
        self.cleanup = ExitStack()

    @property
    def powered(self) -> list[Host]:
        return [host for host in self.hosts if host.powered]

    def docker(self, host: Host | None = None) -> Client:
        """Return the Docker CLI with Compose. It is valid until the host loses power."""
        host = host or self.first
        return Client(install_tools(), host.path(DOCKER_SOCKET), host.directory / "client")

    def kubectl(self, host: Host | None = None, role: str = "admin") -> Kubectl:
        host = host or self.first
        config = host.directory / f"{role}.kubeconfig"
        if not config.exists():
            write_kubeconfig(host, config, "--role", role)
        return Kubectl(install_kubectl(), config)

    def write(self, directory: str, files: Mapping[str, str]) -> Path:
        """Create a directory with these files, and return it."""
        path = self.scratch / directory
        for name, text in files.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_text(text)
        return path

    def volumes(self, host: Host | None = None) -> dict[str, dict[str, Any]]:
        """Return a host's volumes by the names that commands take, except parts of a project's."""
        return {
            f"{item['namespace']}/{item['name']}".removeprefix("default/"): item
            for item in (host or self.powered[0]).listed("volumes")
            if "replaced_by" not in item
        }

    @contextmanager
    def cordoned(self, *hosts: Host) -> Iterator[None]:
        for host in hosts:
            host.cli("node", "cordon", host.name)
        yield
        for host in hosts:
            host.cli("node", "uncordon", host.name)

    def configure(self, **settings: object) -> None:
        """Change cluster settings, and wait until every running host has them."""
        self.powered[0].post("settings", settings)
        wait_until(
            f"all hosts to have {settings}",
            lambda: all(settings.items() <= host.read("settings").items() for host in self.powered),
        )

    def configure_nodes(self, *flags: Arg) -> None:
        """Run `cluster configure`, and wait until every running host has the new settings."""
        self.powered[0].cli("cluster", "configure", *flags)
        settings = self.powered[0].read("settings")
        wait_until(
            f"all hosts to have {settings}",
            lambda: all(host.read("settings") == settings for host in self.powered),
        )

    def disable_delays(self) -> None:
        """Let an isolated node take over at once, and let no outage delay a later failover."""
        # Released binaries have neither the delays nor the route.
        if "/v1/settings" in self.first.read("openapi.json")["paths"]:
            self.configure(isolation_delay_s=0, flap_delay_s=0)

    def describe(self) -> str:
        """Return the state and the latest logs, for the report of a failed test."""
        parts = []
        for index, host in enumerate(self.powered):
            shared = [] if index else ["ps -a", "volume ls", "node ls", "network services"]
            try:
                for log in host.logs():
                    text = log.read_text(errors="replace")[-LOG_CHARS:]
                    parts.append(f"{host.name}: {log.name}\n{text}")
                for view in (*shared, "network status"):
                    output = host.cli(*view.split(), timeout=TIMEOUT).stdout
                    parts.append(f"{host.name}: starling {view}\n{output}")
            except (Failure, OSError) as error:
                parts.append(f"{host.name}: {error}")
        return "\n".join(parts)

    def recover(self) -> None:
        """Return to hosts that are all up, connected and schedulable."""
        for host in self.hosts:
            if not host.powered:
                host.boot()
            elif not host.is_up():
                host.up()
            host.limit_download(None)
            if host.read(f"nodes/{host.name}").get("cordoned"):
                host.cli("node", "uncordon", host.name)
        wait_for_members(self.hosts)

    def reset(self) -> None:
        """Recover, and remove all workloads and volumes. Images, secrets and networks stay."""
        self.recover()
        # An agent takes some seconds to notice that its disk is no longer full.
        wait_until(
            "all nodes to accept work",
            lambda: not any(node.get("declines") for node in self.first.listed("nodes")),
        )
        if LISTEN in self.first.flags:
            kubectl = replace(self.kubectl(), namespace="")
            if kinds := kubectl.kinds_in_use(*WORKLOADS, "persistentvolumeclaims"):
                kubectl("delete", kinds, "--all", "--all-namespaces", "--wait=false")

        def empty() -> bool:
            if jobs := [job["id"] for job in self.first.listed("jobs", all="true")]:
                self.first.cli("rm", "-v", *jobs)
            if DOCKER_LISTEN in self.first.flags:
                self._remove_containers()
            self._remove_volumes()
            for host in self.hosts:
                expect(f"volumes listed by {host.name}", list(self.volumes(host)), [])
                expect(f"jobs listed by {host.name}", host.listed("jobs", all="true"), [])
            return True

        wait_until("all jobs and volumes to be removed", empty, TIMEOUT)

    def _remove_containers(self) -> None:
        status, containers = self.docker().request("GET", "/containers/json?all=1")
        if status == 200 and containers:
            self.docker().cli("rm", "-fv", *(container["Id"] for container in containers))
        for host in self.hosts:
            listed = self.docker(host).request("GET", "/containers/json?all=1")
            expect(f"containers listed by {host.name}", listed, (200, []))

    def _remove_volumes(self) -> None:
        volumes = self.volumes()
        for name, volume in volumes.items():
            for copy in volume["copies"]:
                if copy["moving_to"]:
                    # Cancels the move.
                    self.first.cli("volume", "move", "-d", name, copy["node"])
        if volumes:
            self.first.cli("volume", "rm", "--all-nodes", *volumes)


@dataclass(frozen=True)
class Setup:
    """What a suite needs of its cluster. The functions run in the order of the fields."""

    # For `starling up` and `starling join`.
    flags: Sequence[str] = ()
    hosts: Sequence[HostKind] = (Host, Host, Host)
    disk_bytes: int = 4 << 30
    # Unless this is set, the `cluster` fixture calls `disable_delays`. `start_cluster` never does.
    default_delays: bool = False
    # Downloads tools and builds images. No later step has the machine's network.
    install: Callable[[], object] = lambda: None
    # Takes the empty scratch directory. The hosts inherit what it mounts.
    mount: Callable[[Path], object] = lambda _: None
    # Loads images and starts what all tests share.
    prepare: Callable[[Cluster], object] = lambda _: None
    # Runs after each test that passed.
    reset: Callable[[Cluster], object] = Cluster.reset


def install_clients() -> None:
    install_tools()
    install_kubectl()


def load_busybox(cluster: Cluster) -> None:
    for host in cluster.hosts:
        host.load("busybox")
        host.cli("image", "tag", image_name("busybox"), IMAGE)


ALL_CLIENTS = Setup(flags=(DOCKER_LISTEN, LISTEN), install=install_clients, prepare=load_busybox)


@contextmanager
def start_cluster(binary: Path, setup: Setup = ALL_CLIENTS) -> Iterator[Cluster]:
    """Form a new cluster. During the block, this thread is in the cluster's private network."""
    apt_install(*HOST_PACKAGES, "procps")
    image_archive("busybox")
    if any(isinstance(kind, Hardware) for kind in setup.hosts):
        # It has the library that serves their disks.
        venv_python()
    setup.install()
    with private_namespaces(), scratch_dir() as scratch:
        setup.mount(scratch)
        # A client that is given no server must not find one of this machine.
        os.environ["DOCKER_HOST"] = f"unix://{scratch}/no-docker.sock"
        os.environ["KUBECONFIG"] = str(scratch / "no-kubeconfig")
        size = len(setup.hosts)
        with (
            own_resolv_conf(scratch),
            host_cluster(
                binary, size, scratch, setup.disk_bytes, setup.flags, setup.hosts
            ) as hosts,
        ):
            cluster = Cluster(hosts, scratch)
            with cluster.cleanup:
                setup.prepare(cluster)
                yield cluster


class SharedCluster:
    """Keeps one cluster running for consecutive tests that have the same setup."""

    def __init__(self, binary: Path) -> None:
        self._binary = binary
        self._stack = ExitStack()
        self._running: tuple[Setup, Cluster] | None = None

    def get(self, setup: Setup) -> Cluster:
        if self._running is None or self._running[0] != setup:
            self.close()
            cluster = self._stack.enter_context(start_cluster(self._binary, setup))
            if not setup.default_delays:
                cluster.disable_delays()
            self._running = setup, cluster
        return self._running[1]

    def close(self) -> None:
        self._running = None
        self._stack.close()
