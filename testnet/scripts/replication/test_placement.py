"""Which nodes get the copies of a volume."""

from functools import partial

import pytest

from ..cluster import Setup, load_busybox
from ..common.hosts import Host, wait_for_members
from ..volumes.steps import eventually, expect_error
from .steps import Volume, serve


def large_witness(binary, scratch, number, disk_bytes):
    host = Host(binary, scratch, number, 4 * disk_bytes)
    host.flags = [*host.flags, "--witness"]
    return host


def offers_disk(observer, host):
    view = observer.read(f"nodes/{host.name}")
    return (
        "disk" in (view.get("details") or {}) and not view["witness"] and not view.get("declines")
    )


@pytest.fixture
def cluster_setup():
    return Setup(hosts=(Host, Host, large_witness), prepare=load_busybox)


@pytest.mark.destroys_cluster
def test_witness_free_space_and_drain(cluster):
    n1, n2, n3 = cluster.hosts

    def restart_n3(*flags):
        n3.cli("down")
        n3.cli("up", *flags)
        wait_for_members(cluster.hosts)

    def witnesses():
        names = sorted(cluster.names)
        return [name for name in names if n1.json("node", "inspect", name).get("witness")]

    restart_n3()
    assert witnesses() == [n3.name]
    create = ["volume", "create", "data", "--copies=2", "--size=64M"]
    expect_error(n1, "cannot_replicate", *create, "--node", n3.name)
    volume = Volume(cluster)
    assert volume.create(n2).replica == n1
    service = serve(volume, n2)
    expect_error(n1, "cannot_replicate", "volume", "move", "data", n3.name)
    n2.power_off()
    service.expect_on(n1)
    n2.boot()
    assert n3.find("image") == []

    restart_n3("--witness=false")
    for home in (n1, n2):
        # A node that has just started is ready before it bids and reports its disk.
        eventually("n3 offers its disk", partial(offers_disk, home, n3), True)
        assert Volume(cluster, f"on-{home.name}").create(home).replica == n3
    n1.cli("node", "drain", n3.name)
    eventually("the drain", lambda: bool(n1.read(f"nodes/{n3.name}").get("declines")), True)
    assert Volume(cluster, "later").create(n1).replica == n2
