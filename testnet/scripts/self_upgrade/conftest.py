import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ..cluster import Cluster, Setup, load_busybox
from ..common import Failure, expect, image_archive, scratch_dir
from ..common.checks import executable
from ..common.hosts import Host
from .releases import Releases
from .steps import install


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--previous", type=executable, metavar="BINARY", help="an earlier release")


@pytest.fixture(scope="package")
def releases(starling: Path) -> Iterator[Releases]:
    with scratch_dir() as directory:
        yield Releases(starling, directory)


@pytest.fixture
def first_program(releases: Releases) -> Path:
    """What the hosts have installed when they form the cluster."""
    return releases.program(releases.old)


@pytest.fixture
def cluster_setup(releases: Releases, first_program: Path) -> Setup:
    def with_own_program(_: Path, scratch: Path, number: int, disk_bytes: int) -> Host:
        host = Host(scratch / f"n{number}/starling", scratch, number, disk_bytes)
        install(host, first_program)
        return host

    def prepare(cluster: Cluster) -> None:
        # Later starts must remember the key.
        for host in cluster.hosts:
            host.flags = [flag for flag in host.flags if flag != key]
        load_busybox(cluster)

    key = f"--release-key={releases.public_key}"
    return Setup(
        flags=[key],
        hosts=[with_own_program] * 3,
        install=lambda: image_archive("python"),
        prepare=prepare,
    )


@pytest.fixture(autouse=True)
def _print_upgrade(cluster: Cluster) -> Iterator[None]:
    """pytest shows the output only for a failed test."""
    yield
    for host in cluster.powered:
        try:
            print(host.name, host.log_tail(40), sep="\n")
            print(host.read("upgrade"))
        except (Failure, OSError) as error:
            print(error)


@pytest.fixture(autouse=True)
def _expect_no_panics(cluster: Cluster) -> Iterator[None]:
    """A daemon that crashes in its handover is replaced, so a test could miss that."""
    yield
    for host in cluster.powered:
        for log in host.logs():
            panics = re.findall(r"panicked at.*\n.*", log.read_text(errors="replace"))
            expect(f"panics in {log.name} of {host.name}", panics, [])
