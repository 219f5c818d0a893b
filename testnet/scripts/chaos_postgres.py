"""Run PostgreSQL with default flags through partitions, power cuts, drains, updates and moves.

One database has a named volume, and one has only its image's anonymous volume. Clients commit rows
through every host, so a second instance would receive writes. After each fault both databases must
accept writes again and contain every acknowledged row.
"""

import itertools
import random
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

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
from .common.hosts import HOST_PACKAGES, Host, host_cluster, partitioned, wait_for_members

RECOVERY_TIMEOUT = 120
ROWS_PER_CONNECTION = 200
# A move of a new database then takes a few seconds, so faults can interrupt it.
LINK_RATE = "200mbit"
PASSWORD = "secret"
# Every connection creates the table, so an instance on an empty volume would acknowledge rows too.
SESSION_START = """
create table if not exists rows (id bigint primary key, payload text not null);
select 'instance ' || system_identifier from pg_control_system();
"""
PAYLOAD = "repeat(md5({id}::text), 8)"


class Database:
    """A PostgreSQL service, and the rows that it has acknowledged."""

    def __init__(self, name: str, port: int, flags: Sequence[str]) -> None:
        self.name = name
        self.port = port
        self.flags = flags
        self._lock = threading.Lock()
        self._ids = itertools.count()
        self._acknowledged: set[int] = set()
        self._instances: set[str] = set()
        self._server: Host | None = None

    @property
    def server(self) -> Host:
        """The host that acknowledged the latest row."""
        if self._server is None:
            raise Failure(f"{self.name} has acknowledged no row")
        return self._server

    @property
    def row_count(self) -> int:
        return len(self._acknowledged)

    def start(self, host: Host) -> None:
        flags = ["-p", f"{self.port}:5432", "-e", f"POSTGRES_PASSWORD={PASSWORD}", *self.flags]
        service = ["-d", "--name", self.name, "--replicas", "1", "--pull", "never"]
        host.cli("run", *service, *flags, image_name("postgres"))

    def write_until(self, stop: threading.Event, host: Host) -> None:
        while not stop.is_set():
            if not self._write_batch(host):
                stop.wait(0.5)

    def _write_batch(self, host: Host) -> bool:
        with self._lock:
            ids = list(itertools.islice(self._ids, ROWS_PER_CONNECTION))
        # psql reaches the \echo only after the server has confirmed the commit.
        script = SESSION_START + "".join(
            f"insert into rows values ({id}, {PAYLOAD.format(id=id)});\n\\echo row {id}\n"
            "select pg_sleep(0.01);\n"
            for id in ids
        )
        pipe = subprocess.PIPE
        with subprocess.Popen(
            self._psql(host), stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True
        ) as psql:
            assert psql.stdin and psql.stdout
            # The script is smaller than a pipe's buffer.
            try:
                psql.stdin.write(script)
                psql.stdin.close()
            except BrokenPipeError:
                return False
            for line in psql.stdout:
                with self._lock:
                    match line.split():
                        case ["instance", identifier]:
                            self._instances.add(identifier)
                        case ["row", id]:
                            self._acknowledged.add(int(id))
                            self._server = host
        return psql.returncode == 0

    def _psql(self, host: Host) -> list[str]:
        # The keepalives end a session whose server lost power.
        connection = (
            f"host={host.address} port={self.port} user=postgres password={PASSWORD} "
            "connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1"
        )
        return ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", connection]

    def query(self, sql: str) -> str:
        return run(*self._psql(self.server), "-c", sql).stdout

    def verify(self) -> None:
        """Wait for a new commit, then check that all earlier ones are still there."""
        with self._lock:
            expected = set(self._acknowledged)
        wait_until(
            f"{self.name} to accept writes",
            lambda: self.row_count > len(expected),
            RECOVERY_TIMEOUT,
        )
        intact = f"select id from rows where payload = {PAYLOAD.format(id='id')}"
        stored = wait_until(f"{self.name} to answer", lambda: self.query(intact), RECOVERY_TIMEOUT)
        if lost := sorted(expected - set(map(int, stored.split()))):
            raise Failure(f"{self.name} lost {len(lost)} of {len(expected)} rows: {lost[:10]}")
        expect(f"number of times {self.name} was initialized", len(self._instances), 1)

    def volume(self, host: Host) -> dict[str, Any]:
        volumes = [it for it in host.items("volume", "ls") if self.name in it["used_by"]]
        expect(f"number of volumes of {self.name}", len(volumes), 1)
        return volumes[0]


class Faults:
    """Each fault acts on one database and returns with all hosts powered and connected."""

    def __init__(self, hosts: Sequence[Host], seed: int) -> None:
        self.hosts = hosts
        self.random = random.Random(seed)
        self.started = time.monotonic()
        self.revisions = itertools.count(1)
        self.all = [
            self.partition,
            self.power_cut,
            self.blackout,
            self.drain,
            self.drain_with_volumes,
            self.update,
            self.update_in_outage,
            self.move,
            self.move_with_power_cut,
            self.move_with_partition,
        ]

    def log(self, message: str) -> None:
        print(f"{time.monotonic() - self.started:6.1f} s  {message}", flush=True)

    def partition(self, database: Database) -> None:
        self._isolate(self.random.choice([database.server, *self.hosts]))

    def power_cut(self, database: Database) -> None:
        with self._powered_off(self.random.choice([database.server, *self.hosts])):
            self._pause(1, 15)

    def blackout(self, _: Database) -> None:
        with self._powered_off(*self.random.sample(self.hosts, len(self.hosts))):
            self._pause(1, 3)

    def drain(self, database: Database) -> None:
        home = database.server
        self._cli(self._other(home), "node", "drain", home.name, "--deadline", "0")
        self._pause(2, 8)
        self._cli(home, "node", "uncordon", home.name)

    def drain_with_volumes(self, database: Database) -> None:
        home = database.server
        self._cli(self._other(home), "node", "drain", home.name, "--move-volumes")
        wait_until(
            f"{database.name} to leave {home.name}",
            lambda: database.server is not home,
            RECOVERY_TIMEOUT,
        )
        self._cli(home, "node", "uncordon", home.name)

    def update(self, database: Database) -> None:
        revision = f"REVISION={next(self.revisions)}"
        self._cli(self.random.choice(self.hosts), "update", database.name, "-e", revision)

    def update_in_outage(self, database: Database) -> None:
        home = database.server
        with self._powered_off(home):
            self._pause(0, 8)
            revision = f"REVISION={next(self.revisions)}"
            self._cli(self._other(home), "update", "-d", database.name, "-e", revision)
            self._pause(1, 8)

    def move(self, database: Database) -> None:
        with self._moving(database):
            pass

    def move_with_power_cut(self, database: Database) -> None:
        with self._moving(database) as ends:
            self._pause(0, 4)
            with self._powered_off(self.random.choice(ends)):
                self._pause(1, 10)

    def move_with_partition(self, database: Database) -> None:
        with self._moving(database) as ends:
            self._pause(0, 4)
            self._isolate(self.random.choice(ends))

    @contextmanager
    def _moving(self, database: Database) -> Iterator[tuple[Host, Host]]:
        source = database.server
        target = self._other(source)
        client = self.random.choice(self.hosts)
        self._cli(client, "volume", "move", "-d", database.volume(client)["name"], target.name)
        yield source, target
        wait_until(
            f"{database.name} to accept writes on {target.name}",
            lambda: database.server is target,
            RECOVERY_TIMEOUT,
        )

    @contextmanager
    def _powered_off(self, *hosts: Host) -> Iterator[None]:
        for host in hosts:
            self.log(f"power off {host.name}")
            host.power_off()
        yield
        for host in hosts:
            self.log(f"boot {host.name}")
            host.boot()
            host.limit_download(LINK_RATE)

    def _isolate(self, host: Host) -> None:
        self.log(f"partition {host.name}")
        with partitioned(host):
            self._pause(3, 20)
        self.log(f"reconnect {host.name}")

    def _cli(self, host: Host, *args: str) -> None:
        self.log(f"{host.name}: starling {' '.join(args)}")
        host.cli(*args)

    def _other(self, host: Host) -> Host:
        return self.random.choice([other for other in self.hosts if other is not host])

    def _pause(self, shortest: float, longest: float) -> None:
        time.sleep(self.random.uniform(shortest, longest))


@contextmanager
def clients(databases: Sequence[Database], hosts: Sequence[Host]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(databases) * len(hosts)) as pool:
        writers = [pool.submit(it.write_until, stop, host) for it in databases for host in hosts]
        try:
            yield
        finally:
            stop.set()
    for writer in writers:
        writer.result()


def wait_for_recovery(databases: Sequence[Database], hosts: Sequence[Host]) -> None:
    def one_current_copy_each() -> bool:
        for database, host in itertools.product(databases, hosts):
            states = [copy["state"] for copy in database.volume(host)["copies"]]
            expect(f"copies of {database.name} as seen by {host.name}", states, ["current"])
        return True

    wait_for_members(hosts)
    wait_until("each volume to have one copy", one_current_copy_each, RECOVERY_TIMEOUT)
    for database in databases:
        database.verify()


def print_state(databases: Sequence[Database], hosts: Sequence[Host]) -> None:
    views = [["ps", "-a"], ["volume", "ls"], ["node", "ls"]]
    views += [["why", it.name] for it in databases]
    powered = [host for host in hosts if host.powered]
    for host in powered:
        print(f"--- {host.name}")
        for view in views:
            print(host.cli(*view, check=False).stdout, end="")
        print(host.log_tail())
    for database in databases if powered else []:
        logs = powered[0].cli("logs", "--tail", "20", database.name, check=False)
        print(f"--- {database.name}\n{logs.stdout}{logs.stderr}", end="")


def inject_faults(
    databases: Sequence[Database], hosts: Sequence[Host], seed: int, minutes: float
) -> int:
    """Return the number of faults. Each kind occurs once before any occurs again."""
    wait_for_recovery(databases, hosts)
    # The image's entrypoint edits this file without syncing it. A power cut in the next seconds
    # would lock the clients out.
    run("sync", *(file for host in hosts for file in host.find("pg_hba.conf")))
    faults = Faults(hosts, seed)
    count = 0
    while True:
        for fault in faults.random.sample(faults.all, len(faults.all)):
            if time.monotonic() - faults.started >= minutes * 60:
                return count
            database = faults.random.choice(databases)
            faults.log(f"== {fault.__name__}: {database.name} on {database.server.name}")
            fault(database)
            wait_for_recovery(databases, hosts)
            count += 1


def main() -> int:
    parser = argument_parser("chaos-postgres", __doc__)
    parser.add_argument("--minutes", type=float, default=10, help="duration (default: 10)")
    parser.add_argument("--seed", type=int, help="selects the faults (default: random)")
    args = parser.parse_args()
    if not args.minutes > 0:
        parser.error("--minutes must be positive")
    apt_install(*HOST_PACKAGES, "postgresql-client")
    archive = image_archive("postgres")
    enter_private_namespaces()
    seed = random.randrange(1 << 32) if args.seed is None else args.seed
    print(f"seed {seed}", flush=True)

    databases = [
        Database("named", 5432, ["-v", "pgdata:/var/lib/postgresql/data"]),
        Database("anonymous", 5433, []),
    ]
    report = Report()
    with scratch_dir() as scratch, host_cluster(args.starling, 3, scratch) as hosts:
        hosts[0].cli("image", "load", "-i", archive, timeout=600)
        for host in hosts:
            host.limit_download(LINK_RATE)
        for database in databases:
            database.start(hosts[0])
        with clients(databases, hosts), report.test("every acknowledged row survives"):
            try:
                count = inject_faults(databases, hosts, seed, args.minutes)
                for database in databases:
                    database.query(
                        "create extension amcheck; select bt_index_check('rows_pkey', true)"
                    )
            except Failure:
                print_state(databases, hosts)
                raise
            rows = sum(database.row_count for database in databases)
            print(f"{count} faults, {rows} acknowledged rows")
    return report.finish()


if __name__ == "__main__":
    run_main(main)
