import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ..common import Agent, apt_install, image_archive, run, scratch_dir
from ..common.docker import DOCKER_PACKAGES, Docker
from ..common.namespaces import private_namespaces

CLIENT_PACKAGES = {
    "nginx": ["curl"],
    "postgres": ["postgresql-client"],
    "redis": ["redis-tools"],
    "jvm": [],
    "sshd": ["openssh-client"],
    "python": ["python3"],
    "git": ["git"],
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--docker", action="store_true", help="run the image tests under Docker")


@pytest.fixture
def application(request: pytest.FixtureRequest) -> str:
    """The application after which the test is named, with its client installed."""
    name = str(request.node.name).removeprefix("test_")
    apt_install("iproute2", *CLIENT_PACKAGES[name])
    return name


@pytest.fixture
def work() -> Iterator[Path]:
    with scratch_dir() as directory:
        yield directory


@contextmanager
def private_host() -> Iterator[Path]:
    """Yield a directory for a daemon. Unlike a host of `cluster`, it shares the test's loopback."""
    with private_namespaces(), scratch_dir() as scratch:
        # The host's own entry may have an address that this network namespace lacks.
        (scratch / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {socket.gethostname()}\n")
        run("mount", "--bind", scratch / "hosts", "/etc/hosts")
        yield scratch / "daemon"


@pytest.fixture
def agent(pytestconfig: pytest.Config, starling: Path, application: str) -> Iterator[Agent]:
    if pytestconfig.getoption("docker"):
        pytest.skip(f"{application} runs without an image")
    with private_host() as state, Agent(starling, state) as agent:
        yield agent


@pytest.fixture
def daemon(
    pytestconfig: pytest.Config, starling: Path, application: str
) -> Iterator[Agent | Docker]:
    """Starling or Docker, with the application's image."""
    archive = image_archive(application)
    if docker := pytestconfig.getoption("docker"):
        apt_install(*DOCKER_PACKAGES)
    with private_host() as state:
        daemon: Agent | Docker = Docker(state) if docker else Agent(starling, state)
        with daemon:
            daemon.cli("image", "load", "-i", archive, timeout=600)
            yield daemon
