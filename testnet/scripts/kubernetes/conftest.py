import re
from collections.abc import Iterator
from dataclasses import replace

import pytest

from ..cluster import Cluster, Setup
from ..common import apt_install
from ..common.hosts import Host
from ..conftest import PASSED
from .install import install_control_plane, install_kubectl
from .kubectl import IMAGE, LISTEN, WORKLOADS, Kubectl, eventually
from .real import ADMIN_CONFIG, control_plane, debian_archive
from .target import Target


def install() -> None:
    apt_install("curl", "openssl")
    install_kubectl()


def prepare(cluster: Cluster) -> None:
    cluster.first.cli("image", "tag", cluster.first.load("busybox"), IMAGE)


def install_real() -> None:
    install()
    install_control_plane()
    debian_archive()


def prepare_real(cluster: Cluster) -> None:
    prepare(cluster)
    programs = install_control_plane()
    cluster.cleanup.enter_context(
        control_plane(cluster.hosts, install_kubectl(), programs, cluster.scratch)
    )


@pytest.fixture
def server() -> str:
    """`subset` is Starling's listener, and `real` is Kubernetes with `starling kube-node`."""
    return "subset"


@pytest.fixture
def node_count() -> int:
    return 3


@pytest.fixture
def cluster_setup(server: str, node_count: int) -> Setup:
    hosts = [Host] * node_count
    subset = Setup([LISTEN], hosts, install=install, prepare=prepare, reset=Cluster.recover)
    if server == "real":
        return replace(subset, install=install_real, prepare=prepare_real)
    return subset


@pytest.fixture
def target(request: pytest.FixtureRequest, cluster: Cluster, server: str) -> Iterator[Target]:
    """A new namespace. After the test, deleting its workloads must stop all its tasks."""
    real = server == "real"
    name = "-".join(re.findall("[a-z0-9]+", request.node.name.removeprefix("test_")))
    if real:
        kubectl = Kubectl(install_kubectl(), cluster.scratch / ADMIN_CONFIG)
    else:
        kubectl = cluster.kubectl(role="deployer")
    kubectl = replace(kubectl, namespace=name)
    target = Target(cluster.hosts, kubectl, cluster.scratch / kubectl.namespace, real)
    target.scratch.mkdir()
    if real:
        kubectl("create", "namespace", name)
        kubectl.wait("create", "serviceaccount/default")
    else:
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
        kubectl.request("POST", "/api/v1/namespaces", namespace).expect("the namespace", 201)
    yield target
    if not request.node.stash.get(PASSED, False):
        print(kubectl.run("get", "pods", "-o", "wide", check=False).stdout)
    if kinds := kubectl.kinds_in_use(*WORKLOADS):
        kubectl("delete", kinds, "--all", "--wait=false")
    eventually("all tasks to stop", target.nodes, [])
