"""Copies a project to a host, and supplies the files and resources that it lacks."""

import json
import re
import shutil
from pathlib import Path

from ...cluster import Cluster
from ...common import run
from ...common.command import Result, succeeds
from ..corpus import CLEAN, FILE_NAMES
from ..steps import Json
from .images import PROGRAM, programs
from .model import Definition, Mount, Service

SEED = "stand-in"
# Writable directories with these names stay missing, as in a fresh checkout.
DATA_NAMES = {"data", "letsencrypt", "volumes"}
# Runs on the host, so that no link can lead to a file of this machine.
CREATE = """
[ -e "$1" ] && exit
umask 0
mkdir -p "$(dirname "$1")"
cat >"$1"
chmod +x "$1"
echo created
"""


class Checkout:
    """A project's directory on the first host."""

    def __init__(self, cluster: Cluster, project: Definition) -> None:
        self.cluster = cluster
        self.project = project
        self.host = cluster.first
        self.directory = self.host.disk / "projects" / project.name / project.directory.name
        # How the run differs from a plain `up`.
        self.notes: list[str] = []
        self._created: set[Path] = set()
        self._env = {name: value for name, value in self.host.env.items() if name != "HOME"}

    def prepare(self) -> None:
        shutil.copytree(self.project.directory, self.host.path(self.directory))
        for service in self.project.services:
            self._supply_files(service)
            self._label_nodes(service)
        self._supply_resources()
        self._write_overrides()

    def up(self, *flags: str) -> Result:
        if any(service.config.get("pull_policy") == "always" for service in self.project.services):
            self.notes.append("--pull=missing overrides pull_policy")
            flags = (*flags, "--pull=missing")
        variables = [f"{name}={value}" for name, value in self._env.items()]
        start = ["env", "-C", str(self.directory), *CLEAN, *variables, str(self.host.binary)]
        return run(
            *self.host.prefix, *start, "compose", "up", "-d", *flags, timeout=240, check=False
        )

    def seed(self, mount: Mount) -> Path | None:
        """Return the container's path of a supplied file in this mount. The file has `SEED`."""
        for name in ("", SEED):
            if mount.source and mount.source / name in self._created:
                return mount.target / name
        return None

    def _create(self, path: Path, text: str = f"{SEED}\n") -> None:
        result = run(
            *self.host.prefix, "sh", "-ec", CREATE, "sh", self.directory / path, stdin=text
        )
        if result.stdout and text == f"{SEED}\n" and not path.is_absolute():
            self._created.add(path)

    def _supply_files(self, service: Service) -> None:
        if build := service.config.get("build"):
            context = self.project.relative(build["context"])
            self._create(context / build.get("dockerfile", "Dockerfile"), "FROM scratch\n")
        for mount in service.mounts:
            if not (source := mount.source):
                continue
            for program in programs(service):
                if program.is_relative_to(mount.target):
                    self._create(source / program.relative_to(mount.target), PROGRAM)
            is_data = mount.writable and not DATA_NAMES.isdisjoint(source.parts)
            if self._is_file(source):
                self._create(source)
            elif not source.is_absolute() and not is_data:
                self._create(source / SEED)

    def _is_file(self, source: Path) -> bool:
        if (path := self.host.path(self.directory / source)).exists():
            return path.is_file()
        return source.suffix not in ("", ".d") or source.name.endswith("file")

    def _label_nodes(self, service: Service) -> None:
        for rule in service.config.get("deploy", {}).get("placement", {}).get("constraints", []):
            if label := re.fullmatch(r"node\.labels\.(\S+?) *== *(\S+)", rule):
                for host in self.cluster.hosts:
                    host.cli("node", "label", host.name, f"{label[1]}={label[2]}")

    def _supply_resources(self) -> None:
        for kind, resource in self.project.resources("volume", "network"):
            if resource.get("external"):
                place = ["--node", self.host.name] if kind == "volume" else []
                self.host.cli(kind, "create", resource["name"], *place)
        for kind, resource in self.project.resources("secret", "config"):
            if resource.get("external"):
                self.host.cli(kind, "create", resource["name"], "-", stdin=SEED)
            elif "file" in resource:
                self._create(self.project.relative(resource["file"]))
            elif "environment" in resource:
                self._env[resource["environment"]] = SEED

    def _write_overrides(self) -> None:
        """Add a Compose file for the settings that no stand-in can satisfy."""
        services = {
            service.name: keys for service in self.project.services if (keys := _overrides(service))
        }
        if not services:
            return
        changed = sorted({key for keys in services.values() for key in keys})
        self.notes.append(f"an extra Compose file overrides {' and '.join(changed)}")
        directory, extra = self.project.directory, "stand-in.yaml"
        self._create(Path(extra), json.dumps({"services": services}, indent=2))
        main = next(name for name in FILE_NAMES if (directory / name).exists())
        overrides = [file.name for file in directory.glob("*compose.override.y*ml")]
        self._env["COMPOSE_FILE"] = ":".join([main, *overrides, extra])


def _overrides(service: Service) -> Json:
    """Drop the image's digest, and lower the ulimits that this machine does not allow."""
    keys: Json = {}
    if "@" in service.config.get("image", ""):
        keys["image"] = service.image
    for name, limit in service.config.get("ulimits", {}).items():
        wanted = limit["hard"] if isinstance(limit, dict) else limit
        if not succeeds("prlimit", f"--{name}={wanted}", "true"):
            allowed = int(run("prlimit", f"--{name}", "--output=HARD", "--noheadings").stdout)
            keys.setdefault("ulimits", {})[name] = {"soft": allowed, "hard": allowed}
    return keys
