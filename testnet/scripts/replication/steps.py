"""Observes replicated volumes, and runs a service that stores rows on one."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..cluster import Cluster
from ..common import Failure, expect, run, wait_until
from ..common.hosts import Host
from ..volumes.steps import record, start_service

MIB = 1 << 20
TIMEOUT = 90
MIRROR = "starling-mirror"
QUICK_REBUILD = "--rebuild-after=10s"


@dataclass(frozen=True)
class Roles:
    primary: Host
    replicas: list[Host]
    # The running hosts that have no copy.
    spares: list[Host]

    @property
    def replica(self) -> Host:
        return self.replicas[0]

    @property
    def spare(self) -> Host:
        return self.spares[0]


@dataclass(frozen=True)
class Volume:
    cluster: Cluster
    name: str = "data"

    def create(self, home: Host, *flags: str, copies: int = 2, size: str = "64M") -> Roles:
        options = ["--copies", str(copies), "--size", size, "--node", home.name, *flags]
        self.cluster.first.cli("volume", "create", self.name, *options)
        return self.wait_healthy(home)

    def create_on(self, primary: Host, replica: Host, *flags: str) -> Roles:
        """Create two copies on these hosts of a cluster of three."""
        (spare,) = (host for host in self.cluster.hosts if host not in (primary, replica))
        with self.cluster.cordoned(spare):
            wait_until("the cordon", lambda: primary.read(f"nodes/{spare.name}").get("declines"))
            roles = self.create(primary, *flags)
        expect("replica", roles.replica.name, replica.name)
        return roles

    def view(self, host: Host | None = None) -> dict[str, Any]:
        volume = self.cluster.volumes(host).get(self.name)
        if volume is None:
            raise Failure(f"the volume {self.name} is not listed")
        return volume

    def states(self, host: Host | None = None) -> dict[str, str]:
        """Return the state of each node's copy, as this host reports it."""
        return _states(self.view(host))

    def wait_state(self, host: Host, *states: str, seen_by: Host | None = None) -> None:
        wait_until(
            f"the copy of {self.name} on {host.name} to be {' or '.join(states)}",
            lambda: self.states(seen_by or host).get(host.name) in states,
            TIMEOUT,
            interval=0.2,
        )

    def wait_healthy(self, primary: Host | None = None) -> Roles:
        """Wait until the running hosts have all copies, and agree that they are in sync."""

        def healthy() -> Roles:
            roles = [self._healthy_roles(host) for host in self.cluster.powered]
            expect("the hosts agree", all(other == roles[0] for other in roles), True)
            if primary:
                expect("primary", roles[0].primary.name, primary.name)
            return roles[0]

        return wait_until(f"{self.name} to be healthy", healthy, TIMEOUT)

    def _healthy_roles(self, observer: Host) -> Roles:
        view, hosts = self.view(observer), self.cluster.powered
        states, replication = _states(view), view.get("replication") or {}
        seen = f"{observer.name} reports {states}"
        expect(f"{seen}; healthy", replication.get("healthy"), True)
        if len(hosts) >= 3:
            expect(f"{seen}; automatic failover", replication["automatic_failover"], True)
        expect(
            f"{seen}; copies on running hosts",
            sorted(states[host.name] for host in hosts if host.name in states),
            ["in-sync"] * (replication["copies"] - 1) + ["primary"],
        )
        primaries, replicas, spares = (
            [host for host in hosts if states.get(host.name) == state]
            for state in ("primary", "in-sync", None)
        )
        return Roles(primaries[0], replicas, spares)

    def mirror(self, host: Host) -> dict[str, Any]:
        """Return what the host reports about its own copy."""
        (copy,) = (copy for copy in self.view(host)["copies"] if copy["node"] == host.name)
        return dict(copy["mirror"])

    def image(self, host: Host) -> Path:
        """Return the image's path as the host sees it."""
        return host.data / str(self.mirror(host)["image"])

    def files(self, primary: Host) -> Path:
        """Return the path by which this process reaches the mounted volume's files."""
        mirror_id = self.image(primary).parent.name
        return primary.path(primary.data / f"run/volumes/.mirror-{mirror_id}/data")


def _states(view: dict[str, Any]) -> dict[str, str]:
    return {copy["node"]: copy["mirror"]["state"] for copy in view["copies"] if copy.get("mirror")}


class Service:
    """An idle task with a volume at /data, and the rows that were synced to it."""

    def __init__(self, name: str = "db") -> None:
        self.name = name
        self.rows: list[str] = []

    def shell(self, host: Host, script: str) -> str:
        return host.cli("exec", self.name, "sh", "-ec", script, timeout=TIMEOUT).stdout

    def commit(self, host: Host) -> None:
        self._commit_after(host, ":")

    def _commit_after(self, host: Host, script: str) -> str:
        row = f"{len(self.rows)}@{host.name}"
        output = self.shell(host, f"{script}; {record('rows', row)}")
        self.rows.append(row)
        return output

    def task(self, host: Host) -> str:
        """Return a value that changes when the task restarts: its start time."""
        return self.shell(host, "cut -d' ' -f22 /proc/1/stat")

    def wait_for_host(self, cluster: Cluster) -> Host:
        """Return the host that runs the task. After a power cut, that can be either copy's."""

        def running() -> Host | None:
            name = self.shell(cluster.powered[0], "echo $STARLING_NODE").strip()
            return next((host for host in cluster.powered if host.name == name), None)

        return wait_until(f"{self.name} to run", running, TIMEOUT)

    def expect_on(self, host: Host) -> None:
        """Wait for the task to run on this host. It must have every row, and accept another."""

        def running() -> bool:
            expect("nodes", host.running_on(self.name), [host.name])
            return self.shell(host, "echo $STARLING_NODE").strip() == host.name

        wait_until(f"{self.name} to run on {host.name}", running, TIMEOUT)
        stored = self._commit_after(host, "touch /data/rows; cat /data/rows")
        expect("rows", stored.split(), self.rows[:-1])


class Ticker:
    """Observes a host's only task, which runs `SCRIPT`. It works while the task is frozen."""

    SCRIPT = f"""
        touch /tmp/ticks /tmp/acks
        while sleep 0.2; do echo >>/tmp/ticks; done &
        while sleep 0.2; do {record("writes")}; echo >>/tmp/acks; done &
        :"""

    def __init__(self, host: Host) -> None:
        (pid,) = wait_until("the task", lambda: host.processes("sleep", "1d"))
        self._process = host.path(Path("/proc", pid))
        self.wait_for_write()

    def ticks(self) -> int:
        """Count the iterations of a loop that does not use the volume."""
        return (self._process / "root/tmp/ticks").stat().st_size

    def writes(self) -> int:
        """Count the acknowledged writes. The first failed write ends them."""
        return (self._process / "root/tmp/acks").stat().st_size

    def wait_for_write(self) -> None:
        count = self.writes()
        wait_until("a synced write", lambda: self.writes() > count + 1, TIMEOUT)

    def wait_for_exit(self) -> None:
        wait_until("the old task to end", lambda: not self._process.exists(), TIMEOUT)


def serve(
    volume: Volume, home: Host, *flags: str, on_start: str = ":", name: str = "db"
) -> Service:
    """Start a service, which must follow the volume to `home`, and commit a row."""
    service = Service(name)
    start_service(
        volume.cluster, service.name, "-v", f"{volume.name}:/data", *flags, on_start=on_start
    )
    service.expect_on(home)
    return service


def mirror_pids(host: Host) -> list[str]:
    """Return process ids in the host's own PID namespace."""
    return run(*host.prefix, "pgrep", "--exact", MIRROR, check=False).stdout.split()


def signal_mirror(host: Host, signal: str) -> None:
    pids = mirror_pids(host)
    expect(f"{host.name} runs a mirror", bool(pids), True)
    run(*host.prefix, "kill", "-s", signal, *pids)


@contextmanager
def rescued(host: Host, image: Path) -> Iterator[Path]:
    """Mount a duplicate of an idle image and yield its files. Then check it with e2fsck."""
    duplicate, mount = host.directory / "rescue.ext4", host.directory / "rescue"
    mount.mkdir(exist_ok=True)
    run("cp", "--sparse=always", host.path(image), duplicate)
    run("mount", "-o", "loop", duplicate, mount)
    try:
        yield mount / "data"
    finally:
        run("umount", mount)
    run("e2fsck", "-fn", duplicate)
    duplicate.unlink()
