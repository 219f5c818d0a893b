"""Aims disk faults at replicated volumes."""

import fcntl
import mmap
import os
import struct
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, run
from ..common.cache import locked
from ..common.hosts import Host
from ..hardware import damage_block, disk_hung, make_unreadable
from ..hardware.disks import BLOCK_BYTES, FIBMAP
from .steps import Volume

SECTOR_BYTES = 512


class Canary:
    """A file that never changes, and whose blocks have known offsets in the volume's image."""

    BLOCKS = 64

    def __init__(self, volume: Volume, primary: Host) -> None:
        self.volume = volume
        self.name = f"canary-{uuid.uuid4().hex}"
        self.content = os.urandom(self.BLOCKS * BLOCK_BYTES)
        path = volume.files(primary) / self.name
        path.write_bytes(self.content)
        run("sync", path, path.parent)
        self._offsets = [_offset(path, block * BLOCK_BYTES) for block in range(self.BLOCKS)]

    def damage(self, host: Host, block: int = 0) -> None:
        damage_block(host, self.volume.image(host), self._offsets[block])

    def make_unreadable(self, host: Host, block: int = 0) -> None:
        make_unreadable(host, self.volume.image(host), self._offsets[block])

    def expect_served(self, primary: Host) -> None:
        """Read the file through the mirror."""
        path = self.volume.files(primary) / self.name
        if _read_uncached(path, range(0, len(self.content), BLOCK_BYTES)) != self.content:
            raise Failure(f"{primary.name} serves wrong data from {self.volume.name}")

    def expect_stored(self, host: Host) -> None:
        """Read the file's blocks from this host's disk."""
        if _read_uncached(host.path(self.volume.image(host)), self._offsets) != self.content:
            raise Failure(f"the copy of {self.volume.name} on {host.name} is damaged")


def _offset(path: Path, position: int) -> int:
    unit = os.statvfs(path).f_bsize
    with path.open("rb") as file:
        (block,) = struct.unpack("i", fcntl.ioctl(file, FIBMAP, struct.pack("i", position // unit)))
    return int(block) * unit


def _read_uncached(path: Path, offsets: range | list[int]) -> bytes:
    content = b""
    try:
        with (
            os.fdopen(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file,
            mmap.mmap(-1, BLOCK_BYTES) as aligned,
        ):
            for offset in offsets:
                count = os.preadv(file.fileno(), [aligned], offset)
                content += aligned[:count]
    except OSError as error:
        raise Failure(f"cannot read {path}: {error}") from error
    return content


def cached_bytes(file: Path) -> int:
    """Return how much of a file is in the page cache. Needs util-linux-extra."""
    return int(run("fincore", "--bytes", "--noheadings", "--output=RES", file).stdout)


def bytes_read(host: Host) -> int:
    """Return the disk's read counter. Its starting value differs with each boot."""
    device = host.mounted_disk().stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    return int(counters.split()[2]) * SECTOR_BYTES


@contextmanager
def copies_hung(cluster: Cluster, host: Host) -> Iterator[None]:
    with loop_devices_hidden(cluster, host), disk_hung(host):
        yield


@contextmanager
def loop_devices_hidden(cluster: Cluster, host: Host) -> Iterator[None]:
    """Hide the volumes of a host that is about to hang. No host may lose power meanwhile.

    The hosts share a kernel, and `mount` asks every loop device for its status. Two clusters with
    hung disks could block each other's failover in that way, so they take turns.
    """
    with locked("hung-disk"), ExitStack() as stack:
        mounts = host.path(Path("/proc/1/mounts")).read_text().splitlines()
        for device in {line.split()[0] for line in mounts if "/.mirror-" in line}:
            # The kernel does not reuse an open device, so no host is given a hidden one.
            stack.enter_context(Path(device).open("rb"))
            for other in cluster.powered:
                if other != host:
                    run(*other.prefix, "mount", "--bind", "/dev/null", device)
                    stack.callback(run, *other.prefix, "umount", "--lazy", device)
        yield
