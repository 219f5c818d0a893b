"""The shop example loses the host of its database, and then all hosts."""

from dataclasses import replace

import pytest

from ..backups.machines import destroy, replace_hosts
from ..backups.repositories import initialized, install_rclone, s3_repository
from ..backups.steps import back_up, configure, restore_cluster, wait_for_copies
from ..common import apt_install
from ..compose.shop import REPLICAS, copy_shop, shop_images
from ..compose.steps import SETUP, eventually, home_project
from ..network.floating import ADDRESS, only_holder
from ..projects.steps import wait_for_verdict
from .customers import expect_orders, ordering

FILES = ["-f", "compose.yaml", "-f", "compose.replicated.yaml"]
VOLUME = "shop_orders"
BASE_IMAGE = "python:3.11-slim"


def install():
    apt_install("buildah", "openssl", "restic", "runc")
    install_rclone()
    shop_images()


def load_images(cluster):
    """Stands in for a registry. The hosts that replace these have only the backup."""
    for host in cluster.hosts:
        host.cli("image", "load", "-i", shop_images())


@pytest.fixture
def cluster_setup():
    return replace(SETUP, install=install, prepare=load_images)


@pytest.mark.fresh_cluster
def test_loss_of_one_host_and_of_all(cluster):
    repository = cluster.cleanup.enter_context(s3_repository(cluster.scratch))
    # The database's host also gets the address, so that one fault hits both.
    cluster.first.cli("network", "address", "add", ADDRESS)
    others = [host.name for host in cluster.hosts[1:]]
    for name in others:
        cluster.first.cli("node", "drain", name)
    eventually("the holder", lambda: only_holder(cluster.hosts), cluster.first)
    for name in others:
        cluster.first.cli("node", "uncordon", name)
    project = home_project(cluster, "shop")
    project.files.rmdir()
    copy_shop(project.files.parent)
    project.compose(*FILES, "up", "--wait", "--wait-timeout=120")
    # The shipped files and the built images reach a second node a few seconds after `up`.
    wait_for_verdict(cluster.hosts[1], project, survives=True)
    # Only the build needs it, and the backup would save every image that has a name.
    cluster.first.cli("image", "rm", "--all-nodes", BASE_IMAGE)
    configure(cluster.first, initialized(repository))

    with ordering() as customers:
        wait_for_copies(cluster, VOLUME)
        customers.wait_for_orders(cluster.first)
        [home] = [host for host in cluster.hosts if host.name in host.running_on("shop-db")]
        destroy(home)
        survivor = cluster.powered[0]
        customers.wait_for_orders(survivor)
        expect_orders(customers.acknowledged())

        before_backup = customers.acknowledged()
        with customers.slowed():
            assert VOLUME in back_up(survivor)["volumes"]
        customers.wait_for_orders(survivor)
        expect_orders(customers.acknowledged())
        replace_hosts(cluster, 2)

    assert restore_cluster(cluster.first, repository)["stopped"] == []
    expect_orders(before_backup)
    with ordering() as customers:
        customers.wait_for_orders(cluster.first)
    expect_orders([*before_backup, *customers.acknowledged()])
    wait_for_copies(cluster, VOLUME)
    eventually(
        "all replicas",
        lambda: {name: len(cluster.first.running_on(f"shop-{name}")) for name in REPLICAS},
        REPLICAS,
    )
