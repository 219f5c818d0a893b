"""Where the benchmarks keep the two copies: the first host's primary, and the second's replica.

These hosts have no disk image, because its loop device would add a second page cache.
"""

import fcntl
import os
import re
import statistics
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..cluster import Cluster, Setup, load_busybox
from ..common import run
from ..common.hosts import Host

ONE_DISK = "one-disk"
# Half of it delays each direction.
ROUND_TRIP_SECONDS = 0.001
RELAY = Path(__file__).with_name("delay.py")

TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
# IFF_TAP, IFF_NO_PI and IFF_VNET_HDR.
TAP_FLAGS = 0x2 | 0x1000 | 0x4000
# Checksums and TCP segmentation, so that the relay handles 64 KiB at a time.
TAP_OFFLOADS = 0x1 | 0x2 | 0x4


class DirectoryHost(Host):
    """Its disk is a directory on this machine's disk, so a power cut loses nothing."""

    mount_options = "bind"

    def _create_disk(self, disk_bytes: int) -> None:
        self.device = self.directory / "files"
        self.device.mkdir()

    def fail_disk(self) -> None:
        pass


class MemoryHost(DirectoryHost):
    def _create_disk(self, disk_bytes: int) -> None:
        super()._create_disk(disk_bytes)
        run("mount", "-t", "tmpfs", "-o", f"mode=755,size={disk_bytes}", "tmpfs", self.device)


@contextmanager
def link_delayed(host: Host, round_trip_seconds: float) -> Iterator[None]:
    """Move the host to a second bridge, which a relay process connects to the first."""
    with ExitStack() as cleanup:
        run("ip", "link", "add", "far", "up", "type", "bridge")
        cleanup.callback(run, "ip", "link", "delete", "far")
        taps = []
        for bridge in ("lan", "far"):
            taps.append(tap := os.open("/dev/net/tun", os.O_RDWR))
            cleanup.callback(os.close, tap)
            fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", f"tap-{bridge}".encode(), TAP_FLAGS))
            fcntl.ioctl(tap, TUNSETOFFLOAD, TAP_OFFLOADS)
            run("ip", "link", "set", f"tap-{bridge}", "master", bridge, "up")
        argv = [sys.executable, "-I", *map(str, [RELAY, round_trip_seconds / 2, *taps])]
        cleanup.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, pass_fds=taps))
        run("ip", "link", "set", host.name, "master", "far")
        cleanup.callback(run, "ip", "link", "set", host.name, "master", "lan")
        yield


def round_trip_ms(source: Host, target: Host) -> float:
    ping = ["busybox", "ping", "-c", "50", "-i", "0.02", target.address]
    times = re.findall(r"time=([\d.]+) ms", run(*source.prefix, *ping).stdout)
    return statistics.median(map(float, times))


def _delay_replica(cluster: Cluster) -> None:
    load_busybox(cluster)
    n1, n2, _ = cluster.hosts
    direct = round_trip_ms(n1, n2)
    cluster.cleanup.enter_context(link_delayed(n2, ROUND_TRIP_SECONDS))
    print(
        f"a round trip to the replica takes {round_trip_ms(n1, n2):.2f} ms instead of {direct:.2f}"
    )


LAYOUTS = {
    ONE_DISK: Setup(hosts=[DirectoryHost] * 3, prepare=load_busybox),
    "memory": Setup(hosts=[DirectoryHost, MemoryHost, DirectoryHost], prepare=load_busybox),
    "delay": Setup(hosts=[DirectoryHost] * 3, prepare=_delay_replica),
}
