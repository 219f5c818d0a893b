"""One cluster with its workloads and faults, and the checks of the cluster against the model.

Without a fault, a command must succeed and its workload must reach the wanted state. During a
fault, a command may block or fail. It then runs in the background, and `recover` completes it.
"""

import itertools
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any, TypeVar

from ..cluster import Cluster
from ..common import Failure, expect, wait_until
from ..common.hosts import Host, shut_down, wait_for_members
from .backups import Backups
from .clients import Clients
from .model import Violation, Volume
from .options import Options
from .store import Replica, records_on, replicas_on
from .workload import State, Workload

T = TypeVar("T")
Command = Callable[[], object]

# How long a step waits for a result that a fault may prevent. No verdict depends on it.
PATIENCE = 1.5
# Space for the copies of several volumes, and for what a host holds back for elastic ones.
DISK_BYTES = 8 << 30
# The directory with the files of the workloads.
PROJECTS = "projects"


class World:
    def __init__(self, cluster: Cluster, options: Options, log: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.variants = options.variants()
        self.timeout = options.timeout
        self.log = log
        self.clients = {host: Clients(host, log) for host in cluster.hosts}
        self.workloads: list[Workload] = []
        self.isolated: Host | None = None
        self.partition = cluster.cleanup.enter_context(ExitStack())
        self.drained: Host | None = None
        # The host whose disk was replaced, and the records that were on that disk.
        self.restored: Host | None = None
        self.destroyed: set[str] = set()
        self.backups = Backups(cluster)
        self.projects = cluster.scratch / PROJECTS
        self.projects.mkdir()
        self._host_numbers = itertools.count(len(cluster.hosts) + 1)
        # Unwound after `_close`, which boots the members.
        self._new_hosts = cluster.cleanup.enter_context(ExitStack())
        self._numbers = itertools.count(1)
        self._threads = ThreadPoolExecutor(32)
        self._unfinished: dict[Workload, tuple[Command, Future[object]]] = {}
        cluster.cleanup.callback(self._close)
        for host in cluster.hosts:
            host.cli("backup", self.node_backup(host))

    def _close(self) -> None:
        self._threads.shutdown(wait=False)
        # Only a running agent removes its cgroups.
        with suppress(Failure):
            self._boot()

    @property
    def all_powered(self) -> bool:
        return all(host.powered for host in self.cluster.hosts)

    @property
    def healthy(self) -> bool:
        return self.all_powered and not (self.isolated or self.drained or self.restored)

    @property
    def volumes(self) -> list[Volume]:
        """The plain volumes. Only their services can check the others."""
        return [volume for each in self.workloads for volume in each.volumes if not volume.mirrored]

    def new_host(self, kind: type[Host]) -> Host:
        """Power on an empty host. It has no agent yet."""
        first, number = self.cluster.first, next(self._host_numbers)
        host = kind(first.binary, self.cluster.scratch, number, DISK_BYTES)
        host.flags = first.flags
        self._new_hosts.callback(shut_down, host)
        host.power_on()
        return host

    def node_backup(self, host: Host) -> Path:
        return self.cluster.scratch / f"{host.name}.tar"

    def available(self, *states: State) -> list[Workload]:
        """Return the workloads in these states that can take a command."""
        for workload, (_, future) in list(self._unfinished.items()):
            if future.done() and not future.exception():
                del self._unfinished[workload]
        idle = [workload for workload in self.workloads if workload not in self._unfinished]
        return [each for each in idle if each.state in states and each.clients.host.powered]

    def replicas(self) -> dict[Workload, list[Replica]]:
        found = [replica for host in self.cluster.powered for replica in replicas_on(host)]
        return {
            workload: [replica for replica in found if replica.instance == workload.instance]
            for workload in self.workloads
        }

    def listed_volumes(self, host: Host) -> list[dict[str, Any]]:
        volumes = host.listed("volumes")
        for volume in volumes:
            volume["copies"].sort(key=itemgetter("node", "id"))
        return volumes

    def new_record(self, workload: Workload, volume: Volume) -> str:
        return f"{workload.name}.{volume.path.strip('/')}.{next(self._numbers)}"

    def write(self, workload: Workload, replica: Replica) -> bool:
        """Write a record to each volume of a replica. Return whether any was acknowledged."""
        written = []
        for volume in workload.mounts:
            record = self.new_record(workload, volume)
            if replica.write(volume.path, record):
                volume.records[record] = replica.index
                volume.unused = False
                written.append(record)
        self.log(f"{replica} wrote {' '.join(written) or 'nothing'}")
        return bool(written)

    # Checks

    def check_replicas(self) -> None:
        """No service runs without its records, secrets and shipped files."""
        for workload, replicas in self.replicas().items():
            for replica in replicas:
                # A former primary still caches outdated files, so it must pause their users.
                if not replica.is_paused():
                    workload.check(replica)

    def check_disks(self) -> None:
        """Every record is on some disk, unless that disk was destroyed."""
        # An isolated primary holds uncached reads of its volume until the partition heals.
        if not self.all_powered or self.isolated:
            return
        absent = {record for volume in self.volumes for record in volume.records} - self.destroyed
        # One pass can miss a volume that is being moved.
        for host in self.cluster.hosts * 3:
            if absent:
                absent -= records_on(host)
        if absent:
            raise Violation(f"{sorted(absent)} are gone although their disk survived")

    # Commands and waits

    def wait(self, what: str, condition: Callable[[], T | None], timeout: float | None = None) -> T:
        """Wait for a condition, and keep checking the replicas meanwhile."""

        def checked() -> T | None:
            self.check_replicas()
            return condition()

        return wait_until(what, checked, timeout or self.timeout, interval=0.1)

    def watch(self, seconds: float, until: Callable[[], object] = lambda: False) -> None:
        """Give the cluster time to react."""
        with suppress(Failure):
            self.wait("a reaction", until, seconds)

    def require(self, command: Callable[[], T]) -> T:
        """Repeat a command until it succeeds. A busy cluster may refuse it for a while."""
        deadline = time.monotonic() + self.timeout
        pause = 0.25
        while True:
            try:
                return command()
            except Failure:
                if time.monotonic() > deadline:
                    raise
            self.watch(pause)
            pause = min(pause * 2, 8)

    def attempt(self, command: Command) -> bool:
        """Run a command that the cluster may refuse, and return whether it succeeded."""
        try:
            command()
        except Failure:
            return False
        return True

    def change(self, workload: Workload, command: Command, replaces: bool = False) -> bool:
        """Run a command of a workload, and return whether it has succeeded.

        `replaces` means that the command ends the replicas that run now.
        """
        if self.healthy:
            old = self.replicas()[workload] if replaces else []
            self.require(command)
            self.settle(workload, old)
            return True
        return self.begin(workload, command, PATIENCE)

    def begin(self, workload: Workload, command: Command, seconds: float) -> bool:
        """Start a command that `recover` completes. Return whether it succeeds in this time."""
        future = self._threads.submit(command)
        self._unfinished[workload] = command, future
        wait([future], seconds)
        return future.done() and self.attempt(future.result)

    def settle(self, workload: Workload, old: Sequence[Replica] = ()) -> None:
        """Wait until the wanted replicas run, and give each of them records to lose."""
        wanted = workload.replicas if workload.state is State.RUNNING else 0

        def settled() -> bool:
            replicas = self.replicas()[workload]
            expect("running replicas", len(replicas), wanted)
            expect("old replicas", [str(replica) for replica in replicas if replica in old], [])
            return True

        self.wait(f"{workload.name} to be {workload.state.name.lower()}", settled)
        if workload.state is not State.REMOVED:
            workload.record_use()
        for replica in self.replicas()[workload] if wanted else []:
            workload.check(replica)
            if any(replica.index not in volume.records.values() for volume in workload.mounts):
                self.write(workload, replica)

    def synchronize(self) -> None:
        """Wait until no volume moves, and all hosts agree on the volumes and their users."""

        def agreed() -> bool:
            first, *others = (
                list(map(_settled_view, self.listed_volumes(host))) for host in self.cluster.hosts
            )
            for other in others:
                differing = [each for each in first + other if (each in first) != (each in other)]
                expect("differences", differing, [])
            copies = [copy for volume in first for copy in volume["copies"]]
            expect("moves", [copy for copy in copies if copy["moving_to"]], [])
            return True

        self.wait("the hosts to agree on the volumes", agreed)

    # Recovery

    def recover(self) -> None:
        """End all faults, complete the unfinished commands, and wait for every workload."""
        if self.isolated:
            self.log(f"the partition of {self.isolated.name} heals")
        self.partition.close()
        self.isolated = None
        self._boot()
        self.require(lambda: wait_for_members(self.cluster.hosts))
        # A backup may be from the time of a drain.
        for host in filter(None, {self.drained, self.restored}):
            self.require(partial(self.clients[host].starling, "node", "uncordon", host.name))
        self.check_disks()
        if self.restored:
            self._repair_volumes(self.restored)
        for workload, (command, future) in self._unfinished.items():
            self.wait(f"the last command of {workload.name}", future.done)
            if not self.attempt(future.result):
                self.require(command)
        self._unfinished.clear()
        if self.restored:
            for workload in self.available(State.RUNNING, State.STOPPED):
                self.require(workload.upload_again)
        self.drained = self.restored = None
        self.synchronize()
        for workload in self.workloads:
            self.settle(workload)

    def _boot(self) -> None:
        for host in self.cluster.hosts:
            if not host.powered:
                self.log(f"{host.name} boots")
                host.boot()

    def _repair_volumes(self, host: Host) -> None:
        """Refill each copy of the lost disk from its backup, or else abandon it."""
        for volume in self.volumes:
            volume.give_up(self.destroyed)
        self.destroyed = set()
        by_name = {volume.name: volume for volume in self.volumes}
        starling = self.clients[host].starling

        def repair() -> None:
            for name in self.volumes_on(host, "missing"):
                volume = by_name.get(name)
                if volume and volume.backup and len(self.homes(host, name)) == 1:
                    starling("volume", "import", name, "-i", volume.backup)
                    volume.restore()
                else:
                    starling("volume", "abandon", name, "--node", host.name)

        self.require(repair)

    def volumes_on(self, host: Host, state: str) -> list[str]:
        """Return the plain volumes of which the host lists a copy of its own in this state."""
        return [
            volume["name"]
            for volume in self.listed_volumes(host)
            if not volume.get("replication")
            if any((copy["node"], copy["state"]) == (host.name, state) for copy in volume["copies"])
        ]

    def homes(self, host: Host, name: str) -> list[str]:
        """Return the nodes on which tasks use a volume, as this host lists them."""
        volumes = [volume for volume in self.listed_volumes(host) if volume["name"] == name]
        copies = [copy for volume in volumes for copy in volume["copies"]]
        return [copy["node"] for copy in copies if copy["state"] in ("current", "missing")]


def _settled_view(volume: dict[str, Any]) -> dict[str, Any]:
    """A replicated volume must be healthy. Its counters may differ between hosts."""
    if not (replication := volume.get("replication")):
        return volume
    expect(f"health of {volume['name']} in {replication}", replication["healthy"], True)
    keys = ("node", "state", "moving_to")
    copies = [{key: copy[key] for key in keys} for copy in volume["copies"]]
    return {**volume, "replication": None, "copies": copies}
