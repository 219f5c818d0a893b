"""PostgreSQL and SQLite on replicated volumes, and clients that remember each commit."""

import itertools
import select
import socket
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, expect, image_name, run, wait_until
from ..common.hosts import Host
from ..compose.steps import new_project
from ..projects.steps import project_volume
from ..volumes.steps import RUN
from .steps import TIMEOUT, Volume

# Executes a statement, and returns the first column of its result.
Execute = Callable[[str], list[str]]

COMMIT_INTERVAL = 0.1
# Longer than any fault, so that a client sees a commit that a deposed primary acknowledges late.
REPLY_TIMEOUT = 60
PASSWORD = "secret"
# Every connection creates the table, so an instance on an empty volume would acknowledge rows too.
CREATE = "create table if not exists commits (id bigint primary key, payload text not null)"
PAYLOAD = f"replace('{'x,' * 30}', 'x', cast({{}} as text))"


class Database(ABC):
    name: str
    port: int
    size: str
    directory: str
    process: str
    commit_interval = COMMIT_INTERVAL

    def __init__(self, cluster: Cluster) -> None:
        self.job = self.name
        self.volume = Volume(cluster, self.name)
        self.is_elastic = False
        self.burst_until = 0.0
        self.acknowledged: list[tuple[int, Host]] = []
        self._ids = itertools.count()

    @abstractmethod
    def arguments(self) -> list[str]:
        """Return the last arguments of `starling run`. In a project: the image and the command."""

    def environment(self) -> Mapping[str, str]:
        return {}

    @abstractmethod
    def session(self, host: Host) -> AbstractContextManager[Execute]: ...

    @abstractmethod
    def check_integrity(self, host: Host) -> None: ...

    def sync_settings(self, host: Host) -> None:  # noqa: B027
        """Sync what the first start has written, before the first power cut."""

    def start(self, home: Host, copies: int, *volume_flags: str) -> None:
        self.volume.create(home, *volume_flags, copies=copies, size=self.size)
        flags = ["-p", f"{self.port}:{self.port}", "-v", f"{self.name}:{self.directory}"]
        flags += [f"--env={name}={value}" for name, value in self.environment().items()]
        home.cli(*RUN, "-d", "--name", self.name, "--replicas", "1", *flags, *self.arguments())

    def start_as_project(self, home: Host, copies: int, *volume_flags: str) -> None:
        """Like `start`, but on the elastic volume of a Compose project."""
        cluster, (image, *command) = self.volume.cluster, self.arguments()
        project = new_project(cluster, self.name, home)
        server = {
            "image": image,
            "command": [word.replace("$", "$$") for word in command],
            "environment": self.environment(),
            # Only the server's own node may answer, so that a commit shows where it ran.
            "ports": [{"target": self.port, "published": self.port, "mode": "host"}],
            "volumes": [f"data:{self.directory}"],
            "restart": "always",
        }
        project.define({"server": server}, volumes={"data": None})
        project.up(f"--copies={copies}")
        self.job, self.is_elastic = f"{self.name}-server", True
        self.volume = project_volume(cluster, project)
        if volume_flags:
            home.cli("volume", "update", self.volume.name, *volume_flags)

    def write_until(self, stop: threading.Event, host: Host) -> None:
        interval = self.commit_interval
        while not stop.wait(max(0.3, interval)):
            with suppress(Failure, OSError), self.session(host) as execute:
                execute(CREATE)
                while not stop.wait(0 if time.monotonic() < self.burst_until else interval):
                    row = next(self._ids)
                    execute(f"insert into commits values ({row}, {PAYLOAD.format(row)})")
                    self.acknowledged.append((row, host))

    def pids(self, host: Host) -> set[str]:
        return set(run(*host.prefix, "pgrep", "--exact", self.process, check=False).stdout.split())

    @contextmanager
    def fenced(self, host: Host) -> Iterator[None]:
        """The host must not acknowledge a commit that starts during the block."""
        first = next(self._ids)
        yield
        rows = [row for row, server in self.acknowledged if row > first and server == host]
        expect(f"rows that {host.name} acknowledged", rows, [])

    @contextmanager
    def writers(self) -> Iterator[set[str]]:
        """After the block, the set names each host that acknowledged a commit begun in it."""
        first = next(self._ids)
        names: set[str] = set()
        yield names
        names.update(server.name for row, server in self.acknowledged if row > first)

    def wait_for_commit(self, avoiding: Host | None = None) -> Host:
        """Wait for a commit that starts after this call, and return the host that made it."""
        known, first = len(self.acknowledged), next(self._ids)

        def server() -> Host | None:
            recent = self.acknowledged[known:]
            return next((host for row, host in recent if row > first and host != avoiding), None)

        elsewhere = f" on another host than {avoiding.name}" if avoiding else ""
        return wait_until(f"{self.name} to commit{elsewhere}", server, TIMEOUT, interval=0.05)

    def verify(self) -> None:
        """Wait for a new commit, then check that all earlier ones are still there."""
        expected = {row for row, _ in self.acknowledged}
        intact = f"select id from commits where payload = {PAYLOAD.format('id')}"
        stored = wait_until(
            f"{self.name} to answer", lambda: self.query(self.wait_for_commit(), intact), TIMEOUT
        )
        if lost := sorted(expected - set(map(int, stored))):
            raise Failure(f"{self.name} lost {len(lost)} of {len(expected)} rows: {lost[:10]}")

    def query(self, host: Host, sql: str) -> list[str]:
        try:
            with self.session(host) as execute:
                return execute(sql)
        except OSError as error:
            raise Failure(f"cannot query {self.name} on {host.name}: {error}") from error

    def _connect(self, host: Host) -> socket.socket:
        connection = socket.create_connection((host.address, self.port), timeout=1)
        connection.settimeout(REPLY_TIMEOUT)
        # The keepalives end a session whose server lost power.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 3000)
        return connection


class Postgres(Database):
    name = "postgres"
    port = 5432
    size = "192M"
    directory = "/var/lib/postgresql/data"
    process = "postgres"

    def sync_settings(self, host: Host) -> None:
        """The image's entrypoint edits this file without syncing it."""
        host.cli("exec", self.job, "sync", f"{self.directory}/pg_hba.conf")

    def environment(self) -> Mapping[str, str]:
        return {"POSTGRES_PASSWORD": PASSWORD}

    def arguments(self) -> list[str]:
        settings = ["--min_wal_size=32MB", "--max_wal_size=48MB", "--checkpoint_timeout=30s"]
        command = ["postgres", *settings, "--recovery_init_sync_method=syncfs"]
        return [image_name("postgres"), *command]

    @contextmanager
    def session(self, host: Host) -> Iterator[Execute]:
        # Most hosts have no server, and a probe is much cheaper than psql.
        self._connect(host).close()
        connection = (
            f"host={host.address} port={self.port} user=postgres password={PASSWORD} "
            "connect_timeout=5 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1"
        )
        argv, pipe = ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", connection], subprocess.PIPE
        with subprocess.Popen(argv, 0, stdin=pipe, stdout=pipe, stderr=pipe) as psql:

            def execute(sql: str) -> list[str]:
                assert psql.stdin and psql.stdout and psql.stderr
                # psql reaches the \echo only after the server has confirmed the commit.
                psql.stdin.write(f"{sql};\n\\echo done\n".encode())
                output = b""
                while not output.endswith(b"done\n"):
                    if not select.select([psql.stdout], [], [], REPLY_TIMEOUT)[0]:
                        raise Failure(f"PostgreSQL on {host.name} did not answer")
                    if not (chunk := psql.stdout.read(65536)):
                        raise Failure(psql.stderr.read().decode())
                    output += chunk
                return output.decode().split()[:-1]

            try:
                yield execute
            finally:
                psql.kill()

    def check_integrity(self, host: Host) -> None:
        checks = ["--all", "--install-missing", "--heapallindexed", "--parent-check"]
        host.cli("exec", self.job, "pg_amcheck", "--username=postgres", *checks)


class Sqlite(Database):
    name = "sqlite"
    port = 5433
    size = "64M"
    directory = "/data"
    process = "python3"

    def arguments(self) -> list[str]:
        server = Path(__file__).with_name("sqlite_server.py").read_text()
        return [image_name("python"), "python3", "-c", server, str(self.port)]

    @contextmanager
    def session(self, host: Host) -> Iterator[Execute]:
        with self._connect(host) as connection, connection.makefile() as replies:

            def execute(sql: str) -> list[str]:
                connection.sendall(f"{sql}\n".encode())
                if not (reply := replies.readline()).endswith("\n"):
                    raise Failure(f"SQLite on {host.name} closed the connection")
                return reply.split()

            yield execute

    def check_integrity(self, host: Host) -> None:
        expect("integrity_check", self.query(host, "pragma integrity_check"), ["ok"])


@contextmanager
def clients(databases: Sequence[Database], hosts: Sequence[Host]) -> Iterator[None]:
    """Write through every host, so that a second instance would receive rows too."""
    stop = threading.Event()
    pairs = list(itertools.product(databases, hosts))
    with ThreadPoolExecutor(len(pairs)) as pool:
        writers = [pool.submit(database.write_until, stop, host) for database, host in pairs]
        try:
            yield
        finally:
            stop.set()
    for writer in writers:
        writer.result()
