"""What the runner needs to know about a project, read from `starling compose config`."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from ...common import run
from ..corpus import CLEAN
from ..steps import Json
from .known import declared_volumes

# The test hosts share these with this machine.
KERNEL_PATHS = ("/dev", "/proc", "/sys")
# Each host has its own, and a service needs no data from them.
SYSTEM_DIRECTORIES = ("/lib/modules", "/run/dbus", "/run/udev")
SYSTEM_PATHS = (*KERNEL_PATHS, *SYSTEM_DIRECTORIES, "/usr/lib/modules", "/var/run/dbus")
BATCH_PROJECTS = 4
BATCH_SERVICES = 30


@dataclass(frozen=True)
class Mount:
    target: Path
    writable: bool = True
    # Only a bind mount has one. It is relative if it is inside the project's directory.
    source: Path | None = None


@dataclass(frozen=True)
class Service:
    name: str
    image: str
    config: Json
    # Whether it is expected to finish, as a migration does.
    one_shot: bool
    # The mounts that hold files: no sockets, system paths or tmpfs.
    mounts: Sequence[Mount]

    @property
    def replicas(self) -> int:
        return int(self.config.get("deploy", {}).get("replicas", self.config.get("scale", 1)))

    def names_host(self, address: str) -> bool:
        """Whether `extra_hosts` points to the service's first host, which has this address."""
        entries = self.config.get("extra_hosts", [])
        return any(entry.partition("=")[2] in ("host-gateway", address) for entry in entries)


class Definition:
    """A project with its default profiles."""

    def __init__(self, binary: Path, directory: Path, title: str) -> None:
        self.directory = directory
        self.title = title
        output = run(*CLEAN, binary, "compose", "config", "--format=json", cwd=directory).stdout
        self.config: Json = json.loads(output.replace("$$", "$"))
        self.name: str = self.config["name"]
        self.services = [self._service(*entry) for entry in self.config["services"].items()]

    def relative(self, text: str) -> Path:
        """Return the path relative to the project's directory, if it is inside."""
        path = Path(text)
        return path.relative_to(self.directory) if path.is_relative_to(self.directory) else path

    def resources(self, *kinds: str) -> list[tuple[str, Json]]:
        """Return the top-level entries of kinds such as `secret`, each with its kind."""
        return [(kind, item) for kind in kinds for item in self.config.get(f"{kind}s", {}).values()]

    def claims(self) -> set[str]:
        """Return the names, ports and subnets that no other project in the cluster may use."""
        claims = {f"project {self.name}"}
        for kind, resource in self.resources("volume", "network", "secret", "config"):
            claims.add(f"{kind} {resource['name']}")
            if resource.get("ipam", {}).get("config"):
                claims.add("fixed subnet")
        for service in self.services:
            for port in service.config.get("ports", []):
                if published := port.get("published"):
                    claims.add(f"port {published}/{port.get('protocol', 'tcp')}")
        return claims

    def _service(self, name: str, config: Json) -> Service:
        image = config.get("image", f"{self.name}-{name}").partition("@")[0]
        if ":" not in image.rpartition("/")[2]:
            image += ":latest"
        awaited = any(
            other.get("depends_on", {}).get(name, {}).get("condition")
            == "service_completed_successfully"
            for other in self.config["services"].values()
        )
        policy = config.get("deploy", {}).get("restart_policy", {})
        one_shot = awaited or policy.get("condition") == "none"
        return Service(name, image, config, one_shot, list(self._mounts(image, config)))

    def _mounts(self, image: str, config: Json) -> Iterator[Mount]:
        covered = {Path(entry.partition(":")[0]) for entry in config.get("tmpfs", [])}
        for mount in config.get("volumes", []):
            target, writable = Path(mount["target"]), not mount.get("read_only")
            covered.add(target)
            if mount["type"] == "volume":
                yield Mount(target, writable)
            elif mount["type"] == "bind":
                source = self.relative(mount["source"])
                if source.suffix != ".sock" and not any(map(source.is_relative_to, SYSTEM_PATHS)):
                    yield Mount(target, writable, source)
        for target in map(Path, declared_volumes(image)):
            if target not in covered:
                yield Mount(target)


def batches(projects: Sequence[Definition]) -> list[list[Definition]]:
    """Group the projects that can share a cluster, starting with those that conflict most."""
    claims = {project: project.claims() for project in projects}
    rivals = {one: {other for other in projects if claims[one] & claims[other]} for one in projects}
    groups: list[list[Definition]] = []
    for project in sorted(projects, key=lambda project: -len(rivals[project])):
        for group in groups:
            services = sum(len(member.services) for member in (*group, project))
            fits = len(group) < BATCH_PROJECTS and services <= BATCH_SERVICES
            if fits and rivals[project].isdisjoint(group):
                group.append(project)
                break
        else:
            groups.append([project])
    return groups
