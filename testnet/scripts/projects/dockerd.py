"""Debian 13's dockerd on a host of the cluster."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from ..common import Arg, run, wait_until
from ..common.docker import Docker
from ..common.hosts import Host
from ..compose.steps import Project
from ..docker.client import install_tools

# In the host's own /run.
PID_FILE = Path("/run/dockerd.pid")


@contextmanager
def dockerd(host: Host, *archives: Path) -> Iterator[Docker]:
    """Run dockerd with these images, and set `DOCKER_HOST` for the host's commands."""
    settings = {"data-root": str(host.disk / "docker"), "pidfile": str(PID_FILE)}
    with (
        Docker(host.directory / "docker", host.prefix, settings) as docker,
        patch.dict(host.env, DOCKER_HOST=docker.env["DOCKER_HOST"]),
    ):
        try:
            for archive in archives:
                docker.cli("image", "load", "-i", archive, timeout=600)
            yield docker
        finally:
            # `Docker` signals nsenter, which does not forward the signal.
            if host.powered:
                run(*host.prefix, "kill", host.path(PID_FILE).read_text().strip())
                wait_until("dockerd to exit", lambda: not host.path(PID_FILE).exists())


def docker_compose(docker: Docker, project: Project, *args: Arg) -> str:
    start: list[Arg] = [*docker.prefix, "env", "-C", project.directory]
    return run(*start, install_tools().compose, *args, env=docker.env, timeout=300).stdout.strip()


def containers(docker: Docker) -> dict[str, str]:
    """Return the state and the restart policy of each service's container."""
    name = '{{index .Config.Labels "com.docker.compose.service"}}'
    template = name + " {{.State.Status}} {{.HostConfig.RestartPolicy.Name}}"
    output = docker.cli("inspect", "-f", template, *docker.cli("ps", "-aq").stdout.split()).stdout
    return dict(line.split(" ", 1) for line in output.splitlines())
