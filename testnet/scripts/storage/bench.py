"""The parts of `bench storage` that measure the data path: `io`, `pgbench` and `threads`."""

import json
import os
import re
import statistics
import time
from argparse import Namespace
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ..bench_volumes import MIB, TIMEOUT, at_most
from ..cluster import Cluster
from ..common import Failure, Report, expect, image_name, run, wait_until
from ..common.hosts import Host
from ..compose.steps import Json, Project, new_project, service
from ..projects.steps import project_volume
from ..replication.steps import Volume, mirror_pids
from .layouts import ONE_DISK

MIN_PGBENCH_RATIO = 0.8
MAX_THREADS = 60

ROUNDS = 3
POSTGRES_DATA = "/var/lib/postgresql/data"
PGBENCH_SECONDS = 4
# With fewer branches than clients, pgbench measures lock waits.
PGBENCH_SCALE = 8
# For each GiB of `--size`.
RANDOM_REQUESTS = 20_000
APPENDS = 2_000
# Lets the work that one measurement leaves behind end before the next.
SETTLE_SECONDS = 1
# Plain read and write calls through the page cache, without the hints that fio gives by default.
FIO = [
    *("fio", "--name=load", "--output-format=json", "--ioengine=psync", "--direct=0"),
    *("--fallocate=none", "--fadvise_hint=0", "--invalidate=0", "--disk_util=0"),
]


@dataclass(frozen=True)
class Load:
    title: str
    max_ratio: float
    file: str
    options: Sequence[str]
    is_cold: bool = False

    def seconds(self, directory: Path, round_number: int) -> float:
        """Each round has new files, because a deletion would cause work in the background."""
        os.sync()
        time.sleep(SETTLE_SECONDS)
        if self.is_cold:
            Path("/proc/sys/vm/drop_caches").write_text("1")
        file = f"--filename={directory}/{self.file}-{round_number}"
        # fio varies the offsets of random requests only by this seed.
        seed = f"--randseed={round_number + 1}"
        (job,) = json.loads(run(*FIO, file, seed, *self.options, timeout=TIMEOUT).stdout)["jobs"]
        # It has whole milliseconds, and includes the last sync.
        return max(int(job["job_runtime"]), 1) / 1000


def _loads(mebibytes: int) -> list[Load]:
    """The first load writes the file that the next three use."""
    requests, appends = (max(count * mebibytes // 1024, 1) for count in (RANDOM_REQUESTS, APPENDS))
    whole = [f"--size={mebibytes}M", "--bs=1M"]
    scattered = [f"--size={mebibytes}M", "--bs=4k", f"--io_size={4 * requests}k", "--norandommap"]
    synced = [f"--size={4 * appends}k", "--bs=4k", "--fdatasync=1"]
    write = ["--rw=write", "--create_on_open=1", "--end_fsync=1"]
    overwrite = ["--rw=randwrite", "--end_fsync=1"]
    return [
        Load(f"write {mebibytes} MiB", 2.3, "table", [*write, *whole]),
        Load(f"read {mebibytes} MiB, cold", 1.3, "table", ["--rw=read", *whole], is_cold=True),
        Load(
            f"{requests} random reads, cold",
            1.6,
            "table",
            ["--rw=randread", *scattered],
            is_cold=True,
        ),
        Load(f"{requests} random writes", 2.0, "table", [*overwrite, *scattered]),
        Load(f"{appends} synced appends", 2.6, "log", [*write, *synced]),
    ]


def io(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Alternate between a directory and a volume on one host, and compare their median times."""
    n1, loads = cluster.first, _loads(args.size)
    needed = max(args.volume_size, ROUNDS * args.size * 11 // 10 + 64)
    _, volume = deploy_replicated(
        cluster, service(restart="always"), "/data", needed if args.fixed else None
    )
    directories = [n1.path(n1.disk / "plain"), volume.files(n1) / "bench"]
    for directory in directories:
        directory.mkdir()
    rounds: dict[str, list[list[float]]] = {load.title: [] for load in loads}
    for number in range(ROUNDS):
        for load in loads:
            rounds[load.title].append([load.seconds(path, number) for path in directories])
            _expect_in_sync(volume)
    for load in loads:
        columns = list(zip(*rounds[load.title], strict=True))
        plain, replicated = map(statistics.median, columns)
        times = [" ".join(f"{seconds:.3f}" for seconds in column) for column in columns]
        print(f"{load.title}: plain {times[0]} s, replicated {times[1]} s")
        row = f"{args.layout}: {load.title}: {replicated / plain:.2f} times a directory's time"
        with report.test(row):
            if args.layout == ONE_DISK:
                at_most(replicated / plain, load.max_ratio)


def postgres_service(cluster: Cluster) -> Json:
    """Load the image, and return a service without its volume."""
    for host in cluster.hosts:
        host.load("postgres")
    return {
        "image": image_name("postgres"),
        "environment": {"POSTGRES_PASSWORD": "secret"},
        "restart": "always",
    }


class Pgbench:
    """Creates its tables in a project's service `db`."""

    def __init__(self, host: Host, project: Project) -> None:
        self._exec = partial(
            host.cli, "exec", "-u", "postgres", f"{project.name}-db", timeout=TIMEOUT
        )
        # The server that initializes the database does not listen on TCP.
        wait_until("PostgreSQL to answer", lambda: self._exec("pg_isready", "-h", "127.0.0.1"))
        self._exec("pgbench", "--initialize", f"--scale={PGBENCH_SCALE}")
        self._exec("psql", "-c", "checkpoint")

    def rate(self, clients: int) -> float:
        flags = [f"--client={clients}", f"--time={PGBENCH_SECONDS}", "--no-vacuum"]
        return float(re.findall(r"tps = ([\d.]+)", self._exec("pgbench", *flags).stdout)[0])


def pgbench(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Alternate between two databases on one host, and compare their median rates."""
    n1, server = cluster.first, postgres_service(cluster)
    mirrored, volume = deploy_replicated(
        cluster, server, POSTGRES_DATA, args.volume_size if args.fixed else None
    )
    single = new_project(cluster, "plain")
    single.define({"db": {**server, "volumes": [f"data:{POSTGRES_DATA}"]}}, volumes={"data": None})
    with cluster.cordoned(*cluster.hosts[1:]):
        single.up()
    expect("the nodes of the plain database", single.nodes(), {"db": [n1.name]})

    databases = [Pgbench(n1, single), Pgbench(n1, mirrored)]
    _loads(args.size)[0].seconds(volume.files(n1), 0)
    for clients in (1, 8):
        rounds = []
        for _round in range(ROUNDS):
            rounds.append([database.rate(clients) for database in databases])
            _expect_in_sync(volume)
        plain, replicated = map(statistics.median, zip(*rounds, strict=True))
        print(f"pgbench -c {clients}: plain {plain:.0f} tps, replicated {replicated:.0f} tps")
        row = f"{args.layout}: pgbench -c {clients} reaches {replicated / plain:.2f} of a directory"
        with report.test(row):
            if args.layout == ONE_DISK and replicated / plain < MIN_PGBENCH_RATIO:
                raise Failure(f"the target is at least {MIN_PGBENCH_RATIO}")


def threads(cluster: Cluster, report: Report, args: Namespace) -> None:
    """Count the threads of a daemon with many primaries: idle, and while all are written."""
    n1 = cluster.first
    volumes = [Volume(cluster, f"volume-{number}") for number in range(args.volumes)]
    for volume in volumes:
        volume.create(n1)
        wait_until("the mount", volume.files(n1).exists)

    def count() -> int:
        tasks = [n1.path(Path("/proc", pid, "task")) for pid in pids]
        return sum(len(os.listdir(directory)) for directory in tasks)

    pids = mirror_pids(n1)
    expect("a mirror process was found", bool(pids), True)
    idle = peak = count()
    files = [volume.files(n1) / "load" for volume in volumes]
    with ThreadPoolExecutor(len(files)) as pool:
        dd = ["dd", "if=/dev/urandom", f"bs={MIB // 16}", "count=64", "oflag=dsync"]
        writers = [pool.submit(run, *dd, f"of={file}") for file in files]
        while not all(writer.done() for writer in writers):
            peak = max(peak, count())
            time.sleep(0.02)
    for writer, volume in zip(writers, volumes, strict=True):
        writer.result()
        _expect_in_sync(volume)
    print(f"the daemon has up to {peak} threads while all volumes are written")
    with report.test(f"the daemon has {idle} threads with {len(volumes)} primaries"):
        at_most(idle, MAX_THREADS)


def deploy_replicated(
    cluster: Cluster, server: Json, directory: str, fixed_mebibytes: int | None
) -> tuple[Project, Volume]:
    """Run a service on the first host, with a replica of this directory on the second."""
    n1, n2, n3 = cluster.hosts
    project = new_project(cluster, "bench")
    volume, declaration, flags = project_volume(cluster, project), None, ["--copies=2"]
    with cluster.cordoned(n3):
        wait_until("the cordon", lambda: n1.read(f"nodes/{n3.name}").get("declines"))
        if fixed_mebibytes:
            volume, declaration, flags = Volume(cluster), {"external": True}, []
            size = f"--size={fixed_mebibytes}M"
            n1.cli("volume", "create", volume.name, "--copies=2", size, "--node", n1.name)
        services = {"db": {**server, "volumes": [f"data:{directory}"]}}
        project.define(services, volumes={"data": declaration})
        project.up(*flags)
    expect("the replica", volume.wait_healthy(n1).replica.name, n2.name)
    return project, volume


def _expect_in_sync(volume: Volume) -> None:
    """A dropped replica or a handover would distort the result."""
    view = volume.view()
    expect(f"the health of {view['replication']}", view["replication"]["healthy"], True)
    expect("the first host's copy", volume.states()[volume.cluster.first.name], "primary")
