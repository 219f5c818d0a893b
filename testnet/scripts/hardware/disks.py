"""Faults of a disk's content. They work on every host."""

import errno
import fcntl
import os
import shutil
import struct
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from ..common import Failure, run
from ..common.hosts import Host

BLOCK_BYTES = 4096
FIBMAP = 1
REFILL_SECONDS = 0.05


@contextmanager
def disk_filled(host: Host, free: int = 0) -> Iterator[None]:
    """Leave at most `free` bytes during the block, also when the host deletes files or reboots."""
    filler, ended = host.disk / "filler", threading.Event()

    def refill() -> None:
        while not ended.wait(REFILL_SECONDS):
            with host.power_lock:
                if host.powered:
                    _fill(host.path(filler), free)

    _fill(host.path(filler), free)
    with ThreadPoolExecutor(1) as pool:
        refilling = pool.submit(refill)
        try:
            yield
        finally:
            ended.set()
        refilling.result()
    host.path(filler).unlink()
    # Otherwise a power cut would bring the file back.
    run("sync", host.path(host.disk))


def _fill(filler: Path, free: int) -> None:
    """Allocate blocks without writing them, so that this machine's own disk does not fill."""
    while (excess := shutil.disk_usage(filler.parent).free - free) >= BLOCK_BYTES:
        try:
            with filler.open("ab") as file:
                os.posix_fallocate(file.fileno(), file.tell(), max(excess // 2, BLOCK_BYTES))
                os.fsync(file.fileno())
        except OSError as error:
            # The host was faster, or its disk has failed.
            if error.errno not in (errno.ENOSPC, errno.EIO):
                raise
            return


@contextmanager
def located(host: Host, file: Path, offset: int) -> Iterator[int]:
    """Yield the disk offset of a file's block. Afterwards, the file is read from the disk again."""
    with host.path(file).open("rb") as opened:
        if os.fstat(opened.fileno()).st_dev != host.path(host.disk).stat().st_dev:
            raise Failure(f"{file} is not on the disk of {host.name}; name a file in {host.disk}")
        os.fsync(opened.fileno())
        reply = fcntl.ioctl(opened, FIBMAP, struct.pack("i", offset // BLOCK_BYTES))
        (block,) = struct.unpack("i", reply)
        if block == 0:
            raise Failure(f"{file} has no data at offset {offset}; write it first")
        yield block * BLOCK_BYTES
        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def damage_block(host: Host, file: Path, offset: int = 0) -> None:
    """Invert the bits of one block below the file system. `file` is a path as the host sees it."""
    with located(host, file, offset) as position, host.disk_image.open("r+b") as image:
        block = os.pread(image.fileno(), BLOCK_BYTES, position)
        os.pwrite(image.fileno(), bytes(byte ^ 0xFF for byte in block), position)


def snapshot_disk(host: Host) -> Path:
    """Copy a running host's disk at one instant, as a hypervisor does."""
    snapshot = host.disk_image.with_name(f"{uuid.uuid4()}.snapshot")
    # One shell does all, so that the disk thaws even if this process is killed.
    script = 'fsfreeze -f "$1"; trap \'fsfreeze -u "$1"\' EXIT; cp --sparse=always "$2" "$3"'
    run("setsid", "-w", "sh", "-ec", script, "sh", host.mounted_disk(), host.disk_image, snapshot)
    return snapshot


def revert_disk(host: Host, snapshot: Path) -> None:
    """Cut the host's power, and revert its disk. The host stays off."""
    host.power_off()
    run("cp", "--sparse=always", snapshot, host.disk_image)
