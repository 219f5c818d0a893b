"""`device IMAGE FILE` serves a disk image at FILE through FUSE, one request at a time.

Each line of standard input is a JSON object that changes the faults, and is answered with an empty
line. The process exits with its input, so a hung disk cannot outlive its test.
"""

import errno
import json
import os
import stat
import sys
import threading
import time
from contextlib import suppress

import mfusepy


class Device(mfusepy.Operations):
    use_ns = True

    def __init__(self, image: str) -> None:
        self._image = os.open(image, os.O_RDWR)
        self._size = os.fstat(self._image).st_size
        self._changed = threading.Condition()
        self._is_hung = False
        self._seconds_per_byte = self._latency = 0.0
        self._unreadable: set[int] = set()

    def init(self, path: str) -> None:
        threading.Thread(target=self._take_commands, daemon=True).start()

    def _take_commands(self) -> None:
        with suppress(BrokenPipeError):
            for line in sys.stdin:
                with self._changed:
                    match json.loads(line):
                        case {"hung": is_hung}:
                            self._is_hung = is_hung
                        case {"seconds_per_byte": seconds_per_byte, "latency": latency}:
                            self._seconds_per_byte, self._latency = seconds_per_byte, latency
                        case {"unreadable": position}:
                            self._unreadable.add(position)
                    self._changed.notify_all()
                print(flush=True)
        os._exit(0)

    def _transfer(self, offset: int, size: int) -> set[int]:
        """Wait as long as the request takes. Return the bad sectors that it touches."""
        with self._changed:
            self._changed.wait_for(lambda: not self._is_hung)
            delay = self._latency + size * self._seconds_per_byte
            bad = {position for position in self._unreadable if 0 <= position - offset < size}
        if delay:
            time.sleep(delay)
        return bad

    def getattr(self, path: str, fh: int | None = None) -> dict[str, int]:
        return {"st_mode": stat.S_IFREG | 0o600, "st_nlink": 1, "st_size": self._size}

    def open(self, path: str, info: mfusepy.fuse_file_info) -> int:
        # A page cache in front of the device would hide its faults.
        info.direct_io = True
        return 0

    def read(self, path: str, size: int, offset: int, fh: int) -> bytes:
        if self._transfer(offset, size):
            raise mfusepy.FuseOSError(errno.EIO)
        return os.pread(self._image, size, offset)

    def write(self, path: str, data: bytes, offset: int, fh: int) -> int:
        remapped = self._transfer(offset, len(data))
        with self._changed:
            self._unreadable -= remapped
        return os.pwrite(self._image, data, offset)

    def fsync(self, path: str, datasync: int, fh: int) -> int:
        self._transfer(0, 0)
        return 0


if __name__ == "__main__":
    options = {"raw_fi": True, "foreground": True, "nothreads": True, "allow_other": True}
    # Any `mount` on this machine asks for the attributes, and must not wait for a hung disk.
    mfusepy.FUSE(Device(sys.argv[1]), sys.argv[2], attr_timeout=1 << 20, **options)
