"""Hosts whose system paths, devices and interfaces can differ."""

from collections.abc import Iterator
from contextlib import contextmanager

from ..common import run, wait_until
from ..common.hosts import Host
from ..compose.steps import http_get
from ..network.lab import background
from ..replication.steps import TIMEOUT

MODULES = "/lib/modules"
# It contains the host's name.
MODULES_OWNER = f"{MODULES}/owner"
TUN = "/dev/net/tun"

# These mounts keep all changes from this machine. Device 0:0 hides its own modules.
PRIVATE_PATHS = """
mkdir -p /run/lib/upper /run/lib/work
mknod /run/lib/upper/modules c 0 0
lib=$(realpath /lib)
mount -t overlay -o "lowerdir=$lib,upperdir=/run/lib/upper,workdir=/run/lib/work" overlay "$lib"
mount -t tmpfs -o mode=755 tmpfs /dev/net
"""
ADD_MODULES = f"mkdir {MODULES}; hostname >{MODULES_OWNER}"
REMOVE_MODULES = f"rm {MODULES_OWNER}; rmdir {MODULES}"
ADD_TUN = f"mknod -m 666 {TUN} c 10 200"
REMOVE_TUN = f"rm {TUN}"


class Server(Host):
    """A host with its own `MODULES` and `TUN`."""

    def power_on(self) -> None:
        super().power_on()
        shell(self, "\n".join([PRIVATE_PATHS, ADD_MODULES, ADD_TUN]))


def shell(host: Host, script: str) -> None:
    run(*host.prefix, "sh", "-ec", script)


@contextmanager
def changed(host: Host, change: str, undo: str) -> Iterator[None]:
    """Run one script before the block, and the other after it unless the host lost power."""
    shell(host, change)
    yield
    if host.powered:
        shell(host, undo)


@contextmanager
def other_program(host: Host, port: int) -> Iterator[None]:
    """Serve HTTP on a port of the host, outside Starling."""
    site = host.directory / "other-program"
    site.mkdir(exist_ok=True)
    (site / "index.html").write_text("other")
    # In the host's PID namespace, the server would outlive its `nsenter`.
    network_only = host.prefix[:4]
    with background(*network_only, "busybox", "httpd", "-f", "-p", str(port), "-h", site):
        wait_until(f"port {port} of {host.name}", lambda: http_get(host.address, port), TIMEOUT)
        yield


@contextmanager
def unplugged(host: Host) -> Iterator[None]:
    run("ip", "link", "set", host.name, "down")
    yield
    run("ip", "link", "set", host.name, "up")
