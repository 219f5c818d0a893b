"""The images and common steps of the Docker tests."""

import os
import re
import urllib.request
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, apt_install, cached, run
from ..common.conda import conda_program
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from .client import Client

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


def clients(cluster: Cluster) -> list[Client]:
    return [cluster.docker(host) for host in cluster.hosts]


def state(client: Client, name: str) -> tuple[str, int]:
    found = client.inspect("container", name)["State"]
    return found["Status"], found["ExitCode"]


def isolate_buildah(scratch: Path) -> None:
    """Give the agents' builds an empty cache, and keep their images out of the host's store."""
    config = scratch / "storage.conf"
    paths = f'graphroot = "{scratch}/buildah"\nrunroot = "{scratch}/buildah-run"'
    config.write_text(f'[storage]\ndriver = "overlay"\n{paths}\n')
    os.environ["CONTAINERS_STORAGE_CONF"] = str(config)


def traefik_image() -> Path:
    return _program_image(conda_program("traefik", "traefik=3.7.1"))


def curl_image() -> Path:
    apt_install("curl")
    return _program_image(Path("/usr/bin/curl"))


def _program_image(program: Path) -> Path:
    """Return the archive of busybox with a program of the host and its libraries."""

    def build(layer: Path) -> None:
        # ldd names no loader for a program without libraries, so /bin/true supplies it.
        libraries = set(re.findall(r"\s(/\S+) \(", run("ldd", program, "/bin/true").stdout))
        tar = ["tar", "--dereference", "--numeric-owner", "-cf", str(layer), *sorted(libraries)]
        run(*tar, "-C", program.parent, f"--transform=s,^{program.name}$,bin/&,", program.name)

    layers = [busybox_layer(), cached(f"{program.name}-program.tar", program, build)]
    return write_archive(program.name, layers, BUSYBOX_CONFIG)
