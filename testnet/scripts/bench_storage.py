"""Measure replicated volumes and backups, each beside its baseline. Use a release build.

Each part gets a new cluster of three hosts. The hosts share this machine's cores and disk, so two
copies compete for one disk, and the link has no latency. `--layout` changes that for `io` and
`pgbench`.
"""

import json
import os
import random
import re
import shutil
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import TypeVar

from .backups.machines import destroy
from .backups.repositories import path_repository
from .backups.steps import back_up, configure, files_of, new_volume, start_db, wait_for_copies
from .bench_volumes import MIB, TIMEOUT, at_most, fill
from .cluster import Cluster, Setup, load_busybox, start_cluster
from .common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    expect,
    image_archive,
    image_name,
    run,
    run_main,
    wait_until,
)
from .common.hosts import Host, HostKind, power_off_together
from .hardware import Hardware
from .replication.disks import bytes_read, copies_hung
from .replication.steps import QUICK_REBUILD, Service, Volume
from .storage.bench import PGBENCH_SCALE, io, pgbench, threads
from .storage.layouts import LAYOUTS, ONE_DISK
from .updates.bench import checkpoints
from .volumes.steps import RUN, expect_running, start_service

T = TypeVar("T")

MAX_FAILOVER_SECONDS = 20
MAX_STALL_SECONDS = 5
MAX_RESYNC_RATIO = 2
MAX_COPY_MEBIBYTES = 32
MAX_RECOVERY_MEBIBYTES = 256
MIN_REBUILD_RATIO = 0.5
MAX_HUNG_SECONDS = 45
MAX_IDLE_GIGABYTES = 2
MAX_IDLE_RATIO = 2
MAX_RESTIC_RATIO = 1.5
MAX_EXTRA_SPACE = 0.05

SMALL_MEBIBYTES = 128
CHANGED_BYTES = 16 * MIB
PAGE_BYTES = 8192
# Space for pgbench's tables and the write-ahead log.
DATABASE_MEBIBYTES = 1536
LOAD_SECONDS = 15
IDLE_SECONDS = 60
IDLE_VOLUMES = 20
MONTH_SECONDS = 30 * 86400
COUNT_MIRROR_TRAFFIC = """table bridge mirror {
    counter traffic {}
    chain forward {
        type filter hook forward priority 0
        meta l4proto { tcp, udp } th dport 7830 counter name traffic accept
        meta l4proto { tcp, udp } th sport 7830 counter name traffic accept
    }
}
"""


def main() -> int:
    speed = (io, pgbench)
    every = (
        failover,
        stall,
        hung,
        *speed,
        checkpoints,
        rebuild,
        resync,
        recovery,
        memory,
        threads,
        idle,
        backup,
    )
    parts = {part.__name__: part for part in every}
    parser = argument_parser("bench storage", __doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(parts)}")
    parser.add_argument(
        "--size",
        type=int,
        default=1024,
        metavar="MIB",
        help="data for the parts that fill a volume (default: 1024)",
    )
    parser.add_argument(
        "--volume-size",
        type=int,
        metavar="MIB",
        help="size of the replicated volume with that data (default: enough for it)",
    )
    parser.add_argument(
        "--layout",
        action="append",
        choices=LAYOUTS,
        dest="layouts",
        help="for io and pgbench: both copies on one disk, the replica in memory, or one disk and "
        "1 ms more for each round trip; can be repeated (default: all; targets apply to the first)",
    )
    parser.add_argument(
        "--fixed",
        action="store_true",
        help="run io and pgbench on a volume with a size instead of a project's elastic volume",
    )
    parser.add_argument(
        "--volumes", type=int, default=30, metavar="N", help="primaries for threads (default: 30)"
    )
    args = parser.parse_args()
    if unknown := [name for name in args.parts if name not in parts]:
        parser.error(f"no part {unknown[0]!r}; choose from {', '.join(parts)}")
    if min(args.size, args.volumes) < 1:
        parser.error("--size and --volumes must be at least 1")
    needed = args.size * 11 // 10 + DATABASE_MEBIBYTES
    if args.volume_size is None:
        args.volume_size = needed
    elif args.volume_size < needed:
        parser.error(f"--volume-size must be at least {needed} for this --size")
    apt_install("busybox-static", "fio", "restic")
    image_archive("postgres")

    report = Report()
    # The disks are sparse, so only what is written takes space on this machine.
    disk_bytes = (max(4 * args.size, args.volume_size * 5 // 4) + 4096) * MIB
    for name in args.parts or parts:
        first: HostKind = Hardware() if name == "hung" else Host
        setups = {ONE_DISK: Setup(hosts=(first, Host, Host), prepare=load_busybox)}
        if parts[name] in speed:
            setups = {layout: LAYOUTS[layout] for layout in args.layouts or LAYOUTS}
        for layout, setup in setups.items():
            with start_cluster(args.starling, replace(setup, disk_bytes=disk_bytes)) as cluster:
                parts[name](cluster, report, Namespace(**vars(args), layout=layout))
    return report.finish()


def failover(cluster: Cluster, report: Report, _: Namespace) -> None:
    """Cut the primary's power. The baseline is a service without data on the same host."""
    n1, n2, n3 = cluster.hosts
    for host in (n1, n2):
        host.load("postgres")
    create_replicated(cluster, "db", 512)
    start_postgres(cluster, "db")
    sql(n1, "db", "create table rows as select generate_series(1, 100000) id")
    with cluster.cordoned(n2, n3):
        start_service(cluster, "stateless")
        expect_running(cluster, "stateless", n1)
    wait_for_copies(cluster, "db")

    def replaced(job: str) -> bool:
        return bool(set(n2.running_on(job)) - {n1.name})

    def writable() -> bool:
        return replaced("db") and bool(sql(n2, "db", "insert into rows values (0)"))

    with ThreadPoolExecutor(2) as pool:
        database = pool.submit(timed, lambda: wait_until("a commit", writable, 120, interval=0.2))
        baseline = pool.submit(
            timed, lambda: wait_until("a task", lambda: replaced("stateless"), interval=0.2)
        )
        n1.power_off()
    seconds = database.result()
    expect("rows", sql(n2, "db", "select count(*) from rows where id > 0"), "100000")
    n1.boot()
    print(f"a service without data runs again after {baseline.result():.1f} s")
    with report.test(f"PostgreSQL is writable {seconds:.1f} s after its node dies"):
        at_most(seconds, MAX_FAILOVER_SECONDS)


def stall(cluster: Cluster, report: Report, _: Namespace) -> None:
    """Cut the replica's power. The baseline writes to a plain volume at the same time."""
    n1, n2 = cluster.hosts[:2]
    replicated, plain = mount_replicated(cluster, SMALL_MEBIBYTES), new_volume(cluster, n1, "plain")

    def commit(directory: Path) -> float:
        overwrite(directory / "page", [0])
        return time.monotonic()

    with sampling(lambda: commit(replicated)) as times, sampling(lambda: commit(plain)) as baseline:
        time.sleep(1)
        n2.power_off()
        count = len(times)
        wait_until("more writes", lambda: len(times) > count + 100)
    n2.boot()
    print(f"a plain volume stalls for {longest_gap(baseline):.2f} s")
    with report.test(f"a lost replica stalls writes for {longest_gap(times):.2f} s"):
        at_most(longest_gap(times), MAX_STALL_SECONDS)


def hung(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Hang the primary's disk under pgbench. Its host stays up."""
    n1, n2, _ = cluster.hosts
    start_filled_database(cluster, args)

    def writable() -> bool:
        return n2.running_on("db") == [n2.name] and transactions(n2) > 0

    with under_pgbench(n1), copies_hung(cluster, n1):
        seconds = timed(lambda: wait_until("a commit", writable, 120, interval=0.2))
    with report.test(f"PostgreSQL is writable {seconds:.1f} s after its disk hangs"):
        at_most(seconds, MAX_HUNG_SECONDS)


def rebuild(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Compare pgbench on a healthy volume with pgbench while a lost replica is rebuilt."""
    n1, n2, n3 = cluster.hosts
    volume = start_filled_database(cluster, args)
    n1.cli("volume", "update", "db", QUICK_REBUILD)

    def rate_during(action: Callable[[], object]) -> tuple[float, float]:
        first, started = transactions(n1), time.monotonic()
        action()
        count, seconds = transactions(n1) - first, time.monotonic() - started
        return count / seconds, seconds

    def rebuilt() -> bool:
        return volume.states(n1).get(n3.name) == "in-sync"

    with under_pgbench(n1):
        before, _ = rate_during(lambda: time.sleep(LOAD_SECONDS))
        expect("copies in sync", volume.view()["replication"]["healthy"], True)
        destroy(n2)
        volume.wait_state(n3, "syncing", seen_by=n1)
        during, seconds = rate_during(lambda: wait_until("the rebuild", rebuilt, TIMEOUT, 0.2))
    print(f"pgbench: {before:.0f} tps, and {during:.0f} tps during a rebuild of {seconds:.0f} s")
    with report.test(f"pgbench keeps {during / before:.2f} of its rate during a rebuild"):
        if during / before < MIN_REBUILD_RATIO:
            raise Failure(f"the target is at least {MIN_REBUILD_RATIO}")


def recovery(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Cut all power under pgbench. The count includes what the agent and PostgreSQL read."""
    volume = start_filled_database(cluster, args)
    with under_pgbench(cluster.first):
        time.sleep(LOAD_SECONDS)
        expect("copies in sync", volume.view()["replication"]["healthy"], True)
        power_off_together(cluster.hosts)
    for host in cluster.hosts:
        host.power_on()
    before, started = {host: bytes_read(host) for host in cluster.hosts[:2]}, time.monotonic()
    cluster.recover()
    # Until the task runs, the hosts may report the health from before the power cut.
    primary = Service().wait_for_host(cluster)
    wait_until("redundancy", lambda: volume.view(primary)["replication"]["healthy"], TIMEOUT, 0.2)
    read = {host.name: (bytes_read(host) - count) // MIB for host, count in before.items()}
    print(f"healthy after {time.monotonic() - started:.1f} s; MiB read: {read}")
    wait_until("a commit", lambda: transactions(primary), 120)
    primary.cli("volume", "verify", "db", timeout=TIMEOUT)
    with report.test(f"redundancy returns after reading {max(read.values())} MiB of one disk"):
        at_most(max(read.values()), MAX_RECOVERY_MEBIBYTES)


def resync(cluster: Cluster, report: Report, _: Namespace) -> None:
    """Change part of a file while the replica is off, and count all bytes that it then receives."""
    n2, n3 = cluster.hosts[1:]
    file = mount_replicated(cluster, 2 * SMALL_MEBIBYTES) / "table"
    pages = list(range(SMALL_MEBIBYTES * MIB // PAGE_BYTES))
    overwrite(file, pages)
    count = CHANGED_BYTES // PAGE_BYTES
    patterns = {"adjacent": pages[:count], "scattered": random.Random(0).sample(pages, count)}
    n3.cli("node", "cordon", n3.name)
    for pattern, changed in patterns.items():
        n2.power_off()
        overwrite(file, changed)
        wait_until(
            "a stale copy", lambda: not cluster.volumes()["ledger"]["replication"]["healthy"]
        )
        # The new link counts from zero.
        n2.boot()
        wait_for_copies(cluster, "ledger")
        sent = n2.received_bytes()
        cluster.first.cli("volume", "verify", "ledger")
        print(f"{pattern} pages: changed {CHANGED_BYTES / MIB:.0f} MiB, sent {sent / MIB:.1f} MiB")
        with report.test(f"a resync sends {sent / CHANGED_BYTES:.2f} times the {pattern} changes"):
            at_most(sent / CHANGED_BYTES, MAX_RESYNC_RATIO)


def memory(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Sample the mirror processes, with one copy each, through creation, writes and comparison."""
    n1, n2 = cluster.hosts[:2]
    for size, data in ((SMALL_MEBIBYTES, SMALL_MEBIBYTES // 2), (args.volume_size, args.size)):
        with sampling(lambda: (mirror_memory(n1), mirror_memory(n2))) as samples:
            file = mount_replicated(cluster, size) / "table"
            overwrite(file, list(range(data * MIB // PAGE_BYTES)))
            n1.cli("volume", "verify", "ledger", timeout=TIMEOUT)
        primary, replica = (max(column) / MIB for column in zip(*samples, strict=True))
        expect("both mirror processes were found", bool(primary and replica), True)
        print(
            f"{size} MiB: peak memory of the primary {primary:.1f} MiB, replica {replica:.1f} MiB"
        )
        with report.test(f"a copy of {size} MiB takes {max(primary, replica):.1f} MiB of memory"):
            at_most(max(primary, replica), MAX_COPY_MEBIBYTES)
        cluster.reset()


def idle(cluster: Cluster, report: Report, _: Namespace) -> None:
    """Count the IP traffic of the mirror port between all hosts, in both directions."""
    run("nft", "-f", "-", stdin=COUNT_MIRROR_TRAFFIC)

    def counted() -> int:
        listing = json.loads(run("nft", "--json", "list counter bridge mirror traffic").stdout)
        return int(listing["nftables"][-1]["counter"]["bytes"])

    def monthly_gigabytes() -> float:
        # A new file system still has metadata to write back.
        time.sleep(IDLE_SECONDS)
        before = counted()
        time.sleep(IDLE_SECONDS)
        return (counted() - before) * MONTH_SECONDS / IDLE_SECONDS / 1e9

    create_replicated(cluster, "idle-0", 64)
    one = monthly_gigabytes()
    expect("traffic was counted", one > 0, True)
    with report.test(f"one idle volume sends {one:.2f} GB a month"):
        at_most(one, MAX_IDLE_GIGABYTES)
    for number in range(1, IDLE_VOLUMES):
        create_replicated(cluster, f"idle-{number}", 64)
    ratio = monthly_gigabytes() / one
    with report.test(f"{IDLE_VOLUMES} idle volumes send {ratio:.2f} times as much"):
        at_most(ratio, MAX_IDLE_RATIO)


def backup(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Back up a running task's volume twice, with 1 % of its files changed in between."""
    n1 = cluster.first
    files = new_volume(cluster, n1)
    fill(files, args.size)
    start_db(cluster, n1, on_start="while sleep 1; do date >>/data/log; done")
    ours, theirs = path_repository(n1), path_repository(n1)
    configure(n1, ours)
    restic = [
        *n1.prefix,
        "restic",
        f"--cache-dir={n1.disk}/cache",
        "-r",
        theirs.url,
        *theirs.access,
    ]
    run(*restic, "init")
    inside = n1.disk / files.relative_to(n1.path(n1.disk))

    for which in ("first", "second"):
        run("sync", "--file-system", files, timeout=TIMEOUT)
        baseline = timed(lambda: run(*restic, "backup", inside, timeout=TIMEOUT))
        run("sync", "--file-system", files, timeout=TIMEOUT)
        before = peak = shutil.disk_usage(files).used
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(timed, lambda: back_up(n1))
            while not running.done():
                peak = max(peak, shutil.disk_usage(files).used)
                time.sleep(0.05)
        seconds, pause = running.result(), n1.json("backup", "inspect")["longest_pause_ms"]
        expect("all data is stored", ours.stored_bytes() > args.size * MIB, True)
        print(f"{args.size} MiB: restic {baseline:.1f} s, backup {seconds:.1f} s, pause {pause} ms")
        with report.test(f"the {which} backup takes {seconds / baseline:.2f} times restic's time"):
            at_most(seconds / baseline, MAX_RESTIC_RATIO)
        for file in sorted(files.glob("*/*"))[::100]:
            file.write_bytes(os.urandom(file.stat().st_size))
    # The repository is on the same disk, so this includes its growth.
    extra = (peak - before) / (args.size * MIB)
    with report.test(f"the second backup needs {extra:.1%} of extra space"):
        at_most(extra, MAX_EXTRA_SPACE)


def create_replicated(cluster: Cluster, name: str, mebibytes: int) -> None:
    """The first host gets the primary, and the second the replica."""
    n1, n2, n3 = cluster.hosts
    n1.cli("node", "cordon", n3.name)
    n1.cli("volume", "create", name, "--copies=2", f"--size={mebibytes}M", "--node", n1.name)
    n1.cli("node", "uncordon", n3.name)
    wait_for_copies(cluster, name)
    nodes = {copy["node"] for copy in cluster.volumes()[name]["copies"]}
    expect("nodes with a copy", nodes, {n1.name, n2.name})


def mount_replicated(cluster: Cluster, mebibytes: int) -> Path:
    """Start an idle task with the replicated volume `ledger`, and return the volume's directory."""
    create_replicated(cluster, "ledger", mebibytes)
    start_db(cluster, cluster.first)
    return files_of(cluster, cluster.first, "ledger")


def start_postgres(cluster: Cluster, name: str) -> None:
    """Start a database on the volume of the same name."""
    flags = ["-v", f"{name}:/var/lib/postgresql/data", "-e", "POSTGRES_PASSWORD=secret"]
    cluster.first.cli(*RUN, "-d", "--name", name, "--replicas=1", *flags, image_name("postgres"))
    wait_until(f"{name} to answer", lambda: sql(cluster.first, name, "select 1"))


def start_filled_database(cluster: Cluster, args: Namespace) -> Volume:
    """Start `db` on a volume that has pgbench's tables and `--size` of other data."""
    n1, volume = cluster.first, Volume(cluster, "db")
    for host in cluster.hosts:
        host.load("postgres")
    create_replicated(cluster, "db", args.volume_size)
    start_postgres(cluster, "db")
    write_data(volume.files(n1), args.size)
    n1.cli("exec", "-u", "postgres", "db", "pgbench", "--initialize", f"--scale={PGBENCH_SCALE}")
    sql(n1, "db", "checkpoint")
    run("sync", "--file-system", volume.files(n1), timeout=TIMEOUT)
    wait_for_copies(cluster, "db")
    return volume


def write_data(directory: Path, mebibytes: int) -> None:
    overwrite(directory / "ballast", list(range(mebibytes * MIB // PAGE_BYTES)))


@contextmanager
def under_pgbench(host: Host) -> Iterator[None]:
    """Run pgbench in `db` until the block or the task ends."""
    command = ["exec", "-u", "postgres", "db", "pgbench", "-n", "--client=4", f"--time={TIMEOUT}"]
    first = transactions(host)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(host.cli, *command, check=False, timeout=TIMEOUT)
        try:
            wait_until("pgbench to start", lambda: transactions(host) > first + 500)
            yield
        finally:
            if host.powered:
                host.cli("stop", "db", check=False)


def transactions(host: Host) -> int:
    """Commit a write in `db`, and return its transaction id."""
    return int(sql(host, "db", "select txid_current() from pg_logical_emit_message(true, '', '')"))


def sql(host: Host, job: str, statement: str) -> str:
    # The server that initializes the database does not listen on TCP.
    psql = ["psql", "-h", "127.0.0.1", "-U", "postgres", "-tAc", statement]
    return host.cli("exec", job, *psql).stdout.strip()


def overwrite(file: Path, pages: list[int]) -> None:
    """Write random data to these pages, and sync the file."""
    file.touch()
    with file.open("r+b") as opened:
        for page in pages:
            os.pwrite(opened.fileno(), os.urandom(PAGE_BYTES), page * PAGE_BYTES)
        os.fsync(opened)


def mirror_memory(host: Host) -> int:
    """Return the anonymous resident bytes of the host's mirror process, or 0 without one."""
    for pid in filter(str.isdigit, os.listdir(host.path(Path("/proc")))):
        with suppress(FileNotFoundError, ProcessLookupError):
            status = host.path(Path("/proc", pid, "status")).read_text()
            if found := re.match(r"Name:\tstarling-mirror\n.*RssAnon:\s+(\d+)", status, re.DOTALL):
                return int(found[1]) << 10
    return 0


def timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


def longest_gap(times: list[float]) -> float:
    return max(later - earlier for earlier, later in pairwise(times))


@contextmanager
def sampling(sample: Callable[[], T]) -> Iterator[list[T]]:
    """Call a function repeatedly in a thread, and collect its results."""
    samples: list[T] = []
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(0.02):
            samples.append(sample())

    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(repeat)
        try:
            yield samples
        finally:
            done.set()
        sampler.result()


if __name__ == "__main__":
    run_main(main)
