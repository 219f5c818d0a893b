"""What written data costs in memory, and in reads after a power cut."""

import pytest

from ..cluster import Setup, load_busybox
from ..common import apt_install
from ..common.hosts import power_off_together
from .disks import Canary, bytes_read, cached_bytes
from .steps import MIB, Volume, serve


@pytest.fixture
def cluster_setup():
    return Setup(install=lambda: apt_install("util-linux-extra"), prepare=load_busybox)


def test_old_data_is_not_cached_twice_and_a_power_cut_neither_reads_nor_damages_it(cluster):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1, size="256M")
    service = serve(volume, n1)
    service.shell(
        n1, f"for i in $(seq 12); do yes | head -c {8 * MIB} >/data/$i; sync /data/$i; done"
    )
    # A second cache fills the reserve of a small host, where reclaim can deadlock the daemon.
    for host in (n1, roles.replica):
        assert cached_bytes(host.path(volume.image(host))) < 32 * MIB
    canary = Canary(volume, n1)

    def cut_power():
        power_off_together(cluster.hosts)
        for host in cluster.hosts:
            host.power_on()
        before = {host: bytes_read(host) for host in cluster.hosts}
        cluster.recover()
        primary = service.wait_for_host(cluster)
        service.expect_on(primary)
        volume.wait_healthy(primary)
        return primary, max(bytes_read(host) - count for host, count in before.items())

    # After this recovery, the data no longer counts as recently written.
    primary, _ = cut_power()
    primary.cli("volume", "verify", volume.name)
    canary.damage(primary)
    primary, read = cut_power()
    assert read < 48 * MIB
    canary.expect_served(primary)
    primary.cli("volume", "verify", volume.name)
    for host in (n1, roles.replica):
        canary.expect_stored(host)
