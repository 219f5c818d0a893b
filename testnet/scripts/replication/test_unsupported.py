"""A host without FUSE neither stores a copy nor votes."""

import pytest

from ..cluster import Setup, load_busybox
from ..common import run
from ..common.hosts import Host
from ..volumes.steps import create_volume, expect_error
from .steps import Volume, serve

DEV_WITHOUT_FUSE = """
mkdir /run/dev
mount -t tmpfs -o mode=755 tmpfs /run/dev
cp -ax /dev/. /run/dev
rm /run/dev/fuse
mount --bind /dev/pts /run/dev/pts
mount --move /run/dev /dev
"""


class HostWithoutFuse(Host):
    def power_on(self):
        super().power_on()
        run(*self.prefix, "sh", "-ec", DEV_WITHOUT_FUSE)


@pytest.fixture
def cluster_setup():
    return Setup(hosts=(Host, HostWithoutFuse, Host), prepare=load_busybox)


def test_host_without_fuse_declines(cluster):
    n1, n2, n3 = cluster.hosts
    flags = ["--copies=2", "--size=64M"]
    expect_error(n1, "cannot_replicate", "volume", "create", "data", *flags, "--node", n2.name)
    create_volume(cluster, "plain", n2)
    expect_error(n1, "cannot_replicate", "volume", "update", "plain", *flags)

    volume = Volume(cluster)
    n1.cli("volume", "create", "data", *flags, "--node", n1.name)
    assert volume.states() == {n1.name: "primary", n3.name: "in-sync"}
    assert not volume.view()["replication"]["automatic_failover"]
    service = serve(volume, n1)
    expect_error(n1, "cannot_replicate", "volume", "move", "data", n2.name)
    service.expect_on(n1)
