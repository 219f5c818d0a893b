"""Busybox images that stand in for a project's own.

Every program that a service names is the same script, even `sh`. It exits successfully if its
command line is that of a health check or of a one-shot service. Otherwise it waits for a signal.
"""

import hashlib
import io
import tarfile
from collections.abc import Sequence
from pathlib import Path

from ...common.cache import cached
from ...common.images import Image, busybox_layer, write_images
from ...common.recipes import BUSYBOX_CONFIG
from .known import declared_volumes
from .model import Definition, Service

ENTRYPOINT = "/stand-in/entrypoint"
PROGRAM = """#!/bin/busybox sh
key=$(printf '%s\\n' "${0##*/}" "$@" | /bin/busybox sha256sum)
[ -e "/stand-in/exits/${key%% *}" ] && exit
trap 'exit 0' TERM INT QUIT
/bin/busybox sleep 1d & wait
"""


def stand_in_archive(projects: Sequence[Definition]) -> Path:
    users: dict[str, list[Service]] = {}
    # A program in a shared volume comes from whichever image fills that volume first.
    shared = {
        path
        for project in projects
        for service in project.services
        for path in programs(service)
        if any(path.is_relative_to(mount.target) for mount in service.mounts if not mount.source)
    }
    for project in projects:
        for service in project.services:
            users.setdefault(service.image.removeprefix("docker.io/"), []).append(service)
    images = {name: _image(name, services, sorted(shared)) for name, services in users.items()}
    return write_images("stand-ins", images)


def programs(service: Service) -> list[Path]:
    """Return the paths in the container of the service's command and health check."""
    names = [argv[0] for argv in (_command(service), _health_check(service)) if argv]
    directory = service.config.get("working_dir", "/")
    return [Path(directory if "/" in name else "/bin", name) for name in names]


def _command(service: Service) -> list[str]:
    entrypoint = service.config.get("entrypoint")
    command = service.config.get("command") or []
    return [*([ENTRYPOINT] if entrypoint is None else entrypoint), *command]


def _health_check(service: Service) -> list[str]:
    kind, *words = service.config.get("healthcheck", {}).get("test") or ["NONE"]
    return ["/bin/sh", "-c", *words] if kind == "CMD-SHELL" else list(words)


def _exit_file(argv: Sequence[str]) -> str:
    lines = "".join(f"{word}\n" for word in (Path(argv[0]).name, *argv[1:]))
    return f"/stand-in/exits/{hashlib.sha256(lines.encode()).hexdigest()}"


def _accounts(services: Sequence[Service]) -> dict[str, str]:
    words = {word for service in services for word in service.config.get("user", "").split(":")}
    names = sorted(word for word in words - {"", "root"} if not word.isdigit())
    ids = [(0, "root"), *enumerate(names, 900)]
    return {
        "/etc/passwd": "".join(f"{name}:x:{uid}:{uid}::/:/bin/sh\n" for uid, name in ids),
        "/etc/group": "".join(f"{name}:x:{gid}:\n" for gid, name in ids),
    }


def _image(name: str, services: Sequence[Service], shared: Sequence[Path]) -> Image:
    # The name gives each image a layer of its own, which another node must fetch.
    files = {"/stand-in/image": name, **_accounts(services)}
    directories: set[str] = set()
    for service in services:
        files |= {str(path): PROGRAM for path in (*programs(service), *shared)}
        if check := _health_check(service):
            files[_exit_file(check)] = ""
        if service.one_shot:
            files[_exit_file(_command(service))] = ""
        directories |= {str(mount.target) for mount in service.mounts if not mount.source}

    def build(layer: Path) -> None:
        with tarfile.open(layer, "w") as tar:
            for directory in sorted(directories):
                entry = tarfile.TarInfo(directory.lstrip("/"))
                # A new volume takes this mode, so that any user can write a marker.
                entry.type, entry.mode = tarfile.DIRTYPE, 0o777
                tar.addfile(entry)
            for path, text in files.items():
                entry = tarfile.TarInfo(path.lstrip("/"))
                entry.size, entry.mode = len(text.encode()), 0o755
                tar.addfile(entry, io.BytesIO(text.encode()))

    layers = [busybox_layer(), cached("stand-in.tar", (files, sorted(directories)), build)]
    volumes: dict[str, object] = {path: {} for path in declared_volumes(name)}
    return layers, {"Env": BUSYBOX_CONFIG["Env"], "Entrypoint": [ENTRYPOINT], "Volumes": volumes}
