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
# The host's addresses on the link to its client.
LAN_ADDRESSES = ("198.51.100.1", "198.51.100.2", "2001:db8::1")
CLIENT_ADDRESS = "198.51.100.9"
HOST_SETUP = f"""link set lo up
address add {HOST_ADDRESS}/32 dev lo
link set lan up
address add {LAN_ADDRESSES[0]}/24 dev lan
address add {LAN_ADDRESSES[1]}/24 dev lan
address add {LAN_ADDRESSES[2]}/64 dev lan nodad
"""
CLIENT_SETUP = f"""link set lan up
address add {CLIENT_ADDRESS}/24 dev lan
address add 2001:db8::9/64 dev lan nodad
"""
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


class Network:
    """The network namespaces of an engine's host and of a client, with a link between them."""

    def __init__(self, stem: Path) -> None:
        self.host, self.client = stem.with_suffix(".host"), stem.with_suffix(".client")
        self.prefix: list[Arg] = ["nsenter", f"--net={self.host}"]
        link = f"link add lan type veth peer name lan netns {self.client}\n"
        for file in (self.client, self.host):
            file.touch()
            run("unshare", f"--net={file}", "true")
        for file, setup in [(self.host, link + HOST_SETUP), (self.client, CLIENT_SETUP)]:
            run("nsenter", f"--net={file}", "ip", "-batch", "-", stdin=setup)


@dataclass(frozen=True)
class Engine:
    daemon: Agent | Docker
    network: Network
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
