"""The images and common steps of the Docker tests."""

import os
import re
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, apt_install, cached, run
from ..common.conda import conda_program
from ..common.hosts import Host
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from .client import Client

BUSYBOX = "busybox:latest"
# The file of each setting in cgroup v2 and v1.
CGROUP_FILES = {
    "memory": ("memory.max", "memory/memory.limit_in_bytes"),
    "pids": ("pids.max", "pids/pids.max"),
    "quota": ("cpu.max", "cpu/cpu.cfs_quota_us"),
    "weight": ("cpu.weight", "cpu/cpu.shares"),
}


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


def clients(cluster: Cluster) -> list[Client]:
    return [cluster.docker(host) for host in cluster.hosts]


def state(client: Client, name: str) -> tuple[str, int]:
    found = client.inspect("container", name)["State"]
    return found["Status"], found["ExitCode"]


def page(client: Client, container: str, host: str) -> str:
    """Return the page that a container gets from a host, or an empty string."""
    command = ["timeout", "2", "wget", "-qO-", f"http://{host}/"]
    return client.cli("exec", container, *command, check=False).stdout.strip()


def cgroup_value(client: Client, container: str, setting: str) -> int:
    """Return one of `CGROUP_FILES` as the container sees it, or -1 for `max`."""
    script = "cd /sys/fs/cgroup; cat {} 2>/dev/null || cat {}".format(*CGROUP_FILES[setting])
    value = client.output("exec", container, "sh", "-c", script).split()[0]
    return -1 if value == "max" else int(value)


@contextmanager
def mounted(host: Host, kind: str, target: Path, options: str = "defaults") -> Iterator[None]:
    """Mount a file system on this host only, during the block."""
    run(*host.prefix, "mount", "-t", kind, "-o", options, kind, target)
    try:
        yield
    finally:
        run(*host.prefix, "umount", "--lazy", target)


def isolate_buildah(scratch: Path) -> None:
    """Give the agents' builds an empty cache, and keep their images out of the host's store."""
    config = scratch / "storage.conf"
    paths = f'graphroot = "{scratch}/buildah"\nrunroot = "{scratch}/buildah-run"'
    config.write_text(f'[storage]\ndriver = "overlay"\n{paths}\n')
    os.environ["CONTAINERS_STORAGE_CONF"] = str(config)


def traefik_image() -> Path:
    layer = _program_layer(conda_program("traefik", "traefik=3.7.1"))
    return write_archive("traefik", [busybox_layer(), layer], BUSYBOX_CONFIG)


def curl_image() -> Path:
    return write_archive("curl", [busybox_layer(), curl_layer()], BUSYBOX_CONFIG)


def curl_layer() -> Path:
    apt_install("curl")
    return _program_layer(Path("/usr/bin/curl"))


def _program_layer(program: Path) -> Path:
    """Return a layer with a program of the host and its libraries."""

    def build(layer: Path) -> None:
        # ldd names no loader for a program without libraries, so /bin/true supplies it.
        libraries = set(re.findall(r"\s(/\S+) \(", run("ldd", program, "/bin/true").stdout))
        tar = ["tar", "--dereference", "--numeric-owner", "-cf", str(layer), *sorted(libraries)]
        run(*tar, "-C", program.parent, f"--transform=s,^{program.name}$,bin/&,", program.name)

    return cached(f"{program.name}-program.tar", program, build)
