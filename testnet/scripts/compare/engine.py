"""Docker or Starling in a network namespace of its own, with the probe images loaded."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..common import Agent, Arg, run
from ..common.docker import Docker
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG

Facts = dict[str, str]

HOST_ADDRESS = "192.0.2.1"
IMAGE_FILES = """
mkdir run var www
ln -s /run var/run
echo served >www/index.html
install -d -o 1000 -g 50 -m 2775 seeded
install -o 1000 -g 1000 -m 640 www/index.html seeded/file
ln -s file seeded/link
"""
IMAGES: dict[str, dict[str, object]] = {
    "plain": {**BUSYBOX_CONFIG},
    "bare": {},
    "configured": {
        "Env": ["PATH=/bin", "FROM_IMAGE=1", "HOME=/elsewhere"],
        "Entrypoint": ["env", "ENTRYPOINT=1"],
        "Cmd": ["echo", "command=default"],
        "User": "app",
        "WorkingDir": "/not/in/image",
        "Volumes": {"/seeded/": {}, "/empty": {}},
        "ExposedPorts": {"8000/tcp": {}},
        "StopSignal": "SIGUSR2",
    },
    "checked": {"Healthcheck": {"Test": ["CMD", "touch", "/tmp/checked"], "Interval": 10**9}},
}


def image_archives() -> list[Path]:
    probe = Path(__file__).with_name("probe.sh").read_text()
    layer = busybox_layer(f"{IMAGE_FILES}printf %s {shlex.quote(probe)} >probe.sh")
    return [write_archive(name, [layer], config) for name, config in IMAGES.items()]


def new_network(file: Path) -> list[Arg]:
    """Create a network namespace and return the command prefix that enters it."""
    file.touch()
    setup = f"ip link set lo up; ip address add {HOST_ADDRESS}/32 dev lo"
    run("unshare", f"--net={file}", "sh", "-ec", setup)
    return ["nsenter", f"--net={file}"]


@dataclass(frozen=True)
class Engine:
    daemon: Agent | Docker
    # The directory of `fixtures`.
    files: Path
    # A loop device, for I/O limits.
    disk: str

    @contextmanager
    def fixtures(self) -> Iterator[None]:
        """Provide fresh host files for one case, on a mount with shared propagation."""
        self.files.mkdir()
        try:
            for name, owner in [("root", 0), ("user", 1000)]:
                directory = self.files / name
                directory.mkdir()
                (directory / "file").write_text("content\n")
                for path in (directory, directory / "file"):
                    os.chown(path, owner, owner)
            (self.files / "link").symlink_to("root")
            (self.files / "variables").write_text('# comment\n\n  A=b c \nQUOTED="x"\nEMPTY=\n')
            links = [f"/proc/self/ns/{kind}" for kind in ("ipc", "net", "pid", "user", "uts")]
            (self.files / "namespaces").write_text(self.on_host("readlink", *links))
            yield
        finally:
            run("rm", "-rf", "--one-file-system", self.files)

    def on_host(self, *argv: Arg) -> str:
        """Return the output of a command in the engine's network namespace."""
        return run(*self.daemon.prefix, *argv).stdout
