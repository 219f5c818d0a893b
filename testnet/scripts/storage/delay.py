"""`delay SECONDS FD FD` passes Ethernet frames between two TAP devices, each after a delay.

It replaces netem, which not every kernel has. The process exits with its standard input.
"""

import os
import select
import sys
import time
from collections import deque
from pathlib import Path

# An offloaded frame has up to 64 KiB, plus its headers.
FRAME_BYTES_MAX = 1 << 17


def relay(seconds: float, near: int, far: int) -> None:
    # When each frame is due, and where it goes.
    queue: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        for source in select.select([near, far, sys.stdin.fileno()], [], [], timeout)[0]:
            if not (frame := os.read(source, FRAME_BYTES_MAX)):
                return
            queue.append((time.monotonic() + seconds, far if source == near else near, frame))
        while queue and queue[0][0] <= time.monotonic():
            os.write(*queue.popleft()[1:])


if __name__ == "__main__":
    # The kernel would otherwise wake this process up to 50 µs late.
    Path("/proc/self/timerslack_ns").write_text("1")
    relay(float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
