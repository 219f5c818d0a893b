"""Compare `starling volume move` with `rsync -a` on the same link. Use a release build.

The volume holds random data in files of 256 KiB. Both tools start with a warm page cache. rsync
uses its own daemon, so unlike a move it neither encrypts the data nor syncs it to disk.
"""

import os
import re
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from .common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    expect,
    image_archive,
    image_name,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, Host, host_cluster

MIB = 1 << 20
FILE_BYTES = 256 << 10
FILES_PER_DIRECTORY = 100
TIMEOUT = 3600

MAX_RSYNC_RATIO = 1.5
MAX_DOWNTIME_SHARE = 0.1
# Memory is compared between the full volume and one that is this many times smaller.
SMALL_DIVISOR = 4
MEMORY_TOLERANCE = 16 * MIB

# Rewrites the first file of each directory, 1% of the files, just before it exits. This is the
# worst case, because none of the changes can be sent while the task runs.
TASK = f"""
now() {{ cut -d' ' -f1 /proc/uptime; }}
stop() {{
    if [ -e /data/rewrite ]; then
        for file in /data/*/0; do head -c {FILE_BYTES} /dev/urandom >$file; done
        rm /data/rewrite
    fi
    now >/data/stopped
    exit
}}
trap stop TERM
now >/data/started-$STARLING_NODE
sleep 1d & wait
"""


@dataclass
class Measurement:
    rsync_seconds: float
    move_seconds: float
    down_seconds: float
    peak_bytes: dict[str, int]


def main() -> int:
    parser = argument_parser("bench volumes", __doc__)
    parser.add_argument("--size", type=int, default=1024, metavar="MIB", help="(default: 1024)")
    parser.add_argument(
        "--rate", default="1gbit", help="link rate as `tc` writes it, or `none` (default: 1gbit)"
    )
    args = parser.parse_args()
    if args.size < SMALL_DIVISOR:
        parser.error(f"--size must be at least {SMALL_DIVISOR}")
    apt_install(*HOST_PACKAGES, "rsync")
    archive = image_archive("busybox")
    enter_private_namespaces()

    disk_bytes = (3 * args.size + 2048) * MIB
    with scratch_dir() as scratch, host_cluster(args.starling, 2, scratch, disk_bytes) as hosts:
        source, target = hosts
        for host in hosts:
            host.cli("image", "load", "-i", archive)
            host.limit_download(None if args.rate == "none" else args.rate)
        start_rsync_daemon(target)
        print(f"link rate: {args.rate}")
        small = measure(source, target, args.size // SMALL_DIVISOR)
        full = measure(source, target, args.size)

    report = Report()
    ratio = full.move_seconds / full.rsync_seconds
    with report.test(f"a move takes {ratio:.2f} times as long as rsync"):
        at_most(ratio, MAX_RSYNC_RATIO)
    share = full.down_seconds / full.move_seconds
    with report.test(f"the task is down for {share:.3f} of the move"):
        at_most(share, MAX_DOWNTIME_SHARE)
    growth = max(full.peak_bytes[name] - peak for name, peak in small.peak_bytes.items()) / MIB
    with report.test(f"{SMALL_DIVISOR} times the data takes {growth:+.1f} MiB of memory"):
        at_most(growth, MEMORY_TOLERANCE / MIB)
    return report.finish()


def at_most(value: float, limit: float) -> None:
    if value > limit:
        raise Failure(f"the target is at most {limit:g}")


def start_rsync_daemon(host: Host) -> None:
    (host.path(host.disk) / "rsync").mkdir()
    config = host.directory / "rsyncd.conf"
    config.write_text(
        f"address = {host.address}\nreverse lookup = no\nlog file = {host.directory}/rsyncd.log\n"
        f"[copy]\npath = {host.disk}/rsync\nread only = no\nuid = 0\ngid = 0\n"
    )
    run(*host.prefix, "rsync", "--daemon", f"--config={config}")
    wait_until("the rsync daemon", lambda: run("rsync", f"rsync://{host.address}/").stdout)


def measure(source: Host, target: Host, mebibytes: int) -> Measurement:
    source.cli("volume", "create", "bench", "--node", source.name)
    service = ["-d", "--name", "task", "--replicas", "1", "-v", "bench:/data", "--pull", "never"]
    source.cli("run", *service, image_name("busybox"), "sh", "-c", TASK)
    volume = wait_until("the task", lambda: source.find(f"started-{source.name}"))[0].parent
    fill(volume, mebibytes)

    run("sync", "--file-system", volume, timeout=TIMEOUT)
    inside = source.disk / volume.relative_to(source.path(source.disk))
    started = time.monotonic()
    url = f"rsync://{target.address}/copy/volume"
    run(*source.prefix, "rsync", "-a", f"{inside}/", url, timeout=TIMEOUT)
    rsync_seconds = time.monotonic() - started
    run("rm", "-r", target.path(target.disk / "rsync" / "volume"), timeout=TIMEOUT)
    run("sync", "--file-system", target.path(target.disk), timeout=TIMEOUT)

    (volume / "rewrite").touch()
    with peak_memory([source, target]) as peak_bytes:
        started = time.monotonic()
        source.cli("volume", "move", "bench", target.name, timeout=TIMEOUT)
        move_seconds = time.monotonic() - started
    restarted = wait_until("the moved task", lambda: target.find(f"started-{target.name}"))[0]
    moved = restarted.parent
    expect("the task rewrote its files", (moved / "rewrite").exists(), False)
    expect("moved bytes", sum(it.stat().st_size for it in moved.glob("*/*")), mebibytes * MIB)
    start_time = wait_until("the start time", restarted.read_text)
    down_seconds = float(start_time) - float((moved / "stopped").read_text())

    source.cli("rm", "task")
    source.cli("volume", "rm", "bench")
    wait_until("the volume's removal", lambda: not source.items("volume", "ls"))
    memory = ", ".join(f"{name} {peak / MIB:.0f} MiB" for name, peak in peak_bytes.items())
    print(
        f"{mebibytes} MiB: rsync {rsync_seconds:.2f} s, move {move_seconds:.2f} s, "
        f"task down {down_seconds:.2f} s, peak agent memory {memory}",
        flush=True,
    )
    return Measurement(rsync_seconds, move_seconds, down_seconds, peak_bytes)


def fill(volume: Path, mebibytes: int) -> None:
    for number in range(mebibytes * MIB // FILE_BYTES):
        directory, file = divmod(number, FILES_PER_DIRECTORY)
        (volume / str(directory)).mkdir(exist_ok=True)
        (volume / str(directory) / str(file)).write_bytes(os.urandom(FILE_BYTES))


@contextmanager
def peak_memory(hosts: Sequence[Host]) -> Iterator[dict[str, int]]:
    """Sample each agent's anonymous resident memory. The result is complete after the block."""
    files = {it.name: it.path(Path(f"/proc/{it.json('status')['pid']}/status")) for it in hosts}
    peaks = dict.fromkeys(files, 0)
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.02):
            for name, file in files.items():
                [kibibytes] = re.findall(r"RssAnon:\s+(\d+)", file.read_text())
                peaks[name] = max(peaks[name], int(kibibytes) << 10)

    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(sample)
        try:
            yield peaks
        finally:
            done.set()
        sampler.result()


if __name__ == "__main__":
    run_main(main)
