from collections.abc import Callable
from dataclasses import replace

import pytest

from ...cluster import Cluster, Setup
from ...common import apt_install, image_archive
from ...common.hosts import Host
from ...docker.steps import traefik_image
from ...store.steps import concurrently
from .. import conftest as suite
from ..install import HELM_VERSIONS, install_helm, install_k9s, install_python_client


def install() -> None:
    suite.install()
    apt_install("tmux")
    traefik_image()
    install_k9s()
    install_python_client()
    for major in HELM_VERSIONS:
        install_helm(major)
    for application in ("nginx", "postgres", "prometheus"):
        image_archive(application)


@pytest.fixture
def cluster_setup(cluster_setup: Setup) -> Setup:
    return replace(cluster_setup, install=install)


@pytest.fixture
def load_image(cluster: Cluster) -> Callable[[str, str], None]:
    """Gives every host an application's image under a tag, once for each cluster."""

    def load(application: str, tag: str) -> None:
        def load_on(host: Host) -> None:
            marker = host.directory / f"loaded-{tag}"
            if not marker.exists():
                host.cli("image", "tag", host.load(application), tag)
                marker.touch()

        concurrently(load_on, cluster.hosts)

    return load
