import pytest

from ..cluster import DOCKER_LISTEN, Cluster, Setup
from ..common import apt_install, image_archive
from ..compose.shop import shop_images
from .client import install_tools
from .install import crun_files, install_buildx, install_dockerode, install_testcontainers
from .registry import REGISTRY_PACKAGES
from .steps import curl_image, isolate_buildah, traefik_image


def install() -> None:
    apt_install(*REGISTRY_PACKAGES, "buildah", "runc")
    install_tools()
    install_buildx()
    install_dockerode()
    install_testcontainers()
    crun_files()
    shop_images()
    traefik_image()
    curl_image()


def load_busybox(cluster: Cluster) -> None:
    for host in cluster.hosts:
        cluster.docker(host).cli("load", "-i", image_archive("busybox"))


@pytest.fixture
def cluster_setup() -> Setup:
    return Setup(
        flags=[DOCKER_LISTEN], install=install, mount=isolate_buildah, prepare=load_busybox
    )
