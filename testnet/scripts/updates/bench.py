"""The part of `bench storage` that measures checkpoints and rollbacks."""

import os
import statistics
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

from ..bench_volumes import TIMEOUT, at_most
from ..cluster import Cluster
from ..common import Failure, Report, expect, run, wait_until
from ..storage.bench import POSTGRES_DATA, Pgbench, deploy_replicated, postgres_service

MAX_PAUSE_SECONDS = 1
MIN_PGBENCH_RATIO = 0.8
MAX_ROLLBACK_SECONDS = 30
CHANGED_MEBIBYTES = 1024
ROUNDS = 3
CLIENTS = 8


def _overwrite(file: Path, mebibytes: int) -> bytes:
    """Return its new first bytes."""
    size = ["bs=1M", f"count={mebibytes}", "conv=fsync,notrunc"]
    run("dd", "if=/dev/urandom", f"of={file}", *size, timeout=TIMEOUT)
    return _start_of(file)


def _start_of(file: Path) -> bytes:
    with file.open("rb") as opened:
        return opened.read(4096)


def checkpoints(cluster: Cluster, report: Report, args: Namespace) -> None:
    """PostgreSQL shares its project's volume with `--size` of other data."""
    n1, server = cluster.first, postgres_service(cluster)
    project, volume = deploy_replicated(cluster, server, POSTGRES_DATA, None)
    database, files = Pgbench(n1, project), volume.files(n1)
    original = _overwrite(files / "ballast", args.size)

    def longest_pause() -> float:
        """Of a writer that syncs each write, while a checkpoint is made."""
        times = [time.monotonic()]
        with ThreadPoolExecutor(1) as pool, (files / "page").open("wb", buffering=0) as page:
            made = pool.submit(n1.cli, "volume", "checkpoint", "create", volume.name, "bench")
            while not made.done():
                os.pwrite(page.fileno(), os.urandom(4096), 0)
                os.fsync(page)
                times.append(time.monotonic())
        made.result()
        return max(later - earlier for earlier, later in pairwise(times))

    pauses, rates = [], []
    for _round in range(ROUNDS):
        without = database.rate(CLIENTS)
        pauses.append(longest_pause())
        rates.append((without, database.rate(CLIENTS)))
        n1.cli("volume", "checkpoint", "rm", volume.name, "bench")
    plain, kept = map(statistics.median, zip(*rates, strict=True))
    print(f"pgbench: {plain:.0f} tps, and {kept:.0f} tps right after a checkpoint")
    with report.test(f"{args.size} MiB: a checkpoint pauses a writer for {max(pauses):.2f} s"):
        at_most(max(pauses), MAX_PAUSE_SECONDS)
    with report.test(f"{args.size} MiB: pgbench keeps {kept / plain:.2f} of its rate"):
        if kept / plain < MIN_PGBENCH_RATIO:
            raise Failure(f"the target is at least {MIN_PGBENCH_RATIO}")

    update = {**server, "volumes": [f"data:{POSTGRES_DATA}"], "labels": {"release": "2"}}
    project.define({"db": update}, volumes={"data": None})
    project.up()
    changed = min(CHANGED_MEBIBYTES, args.size)
    _overwrite(files / "ballast", changed)
    started = time.monotonic()
    n1.cli("compose", "-p", project.name, "rollback", "--with-data", "--yes", timeout=TIMEOUT)
    seconds = time.monotonic() - started
    wait_until("the mount", files.exists)
    expect("the data is back", _start_of(files / "ballast") == original, True)
    with report.test(f"{args.size} MiB: rolling back {changed} MiB takes {seconds:.1f} s"):
        at_most(seconds, MAX_ROLLBACK_SECONDS)
