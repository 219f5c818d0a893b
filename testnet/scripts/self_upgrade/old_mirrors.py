"""Upgrades the nodes of replicated volumes while PostgreSQL and SQLite commit rows.

Each version serves as the primary of the other, and power cuts interrupt the new daemon's first
start and resync. After each stage the volumes must have every row, be healthy and pass `verify`.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from ..cluster import Cluster
from ..common import expect, wait_until
from ..common.hosts import Host, power_off_together
from ..replication.chaos import recover
from ..replication.databases import Database
from ..replication.disks import Canary
from ..replication.faults import RESYNC_RATE, wait_for_resync, write_ballast
from ..replication.steps import TIMEOUT, mirror_pids
from .steps import runs, upgrade_by_hand


def _wait_for_installed_daemon(host: Host) -> None:
    """Return as soon as a daemon of the installed binary has opened an image."""

    def opened() -> bool:
        for pid in mirror_pids(host):
            process = host.path(Path("/proc", pid))
            with suppress(FileNotFoundError, ProcessLookupError):
                files = [link.readlink().name for link in (process / "fd").iterdir()]
                if "image" in files and (process / "exe").samefile(host.binary):
                    return True
        return False

    wait_until(f"the new daemon on {host.name}", opened, TIMEOUT, interval=0.02)


class Mirrors:
    """The first two hosts have the copies, and the third only votes."""

    def __init__(self, cluster: Cluster, databases: Sequence[Database], new: Path) -> None:
        self._cluster, self._databases, self._new = cluster, databases, new
        self._canaries: list[Canary] = []

    def old_version(self) -> None:
        n1 = self._cluster.first
        recover(self._cluster, self._databases)
        for database in self._databases:
            database.sync_settings(n1)
        self._canaries = [Canary(database.volume, n1) for database in self._databases]
        self._check(n1)

    def old_primary_with_new_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        upgrade_by_hand(n2, self._new)
        _wait_for_installed_daemon(n2)
        self._interrupt_resync(n1, n2)
        self._check(n1)
        self._expect_new_daemons(n2)

    def new_primary_with_old_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        for database in self._databases:
            n2.cli("volume", "move", database.name, n2.name)
        self._check(n2)
        self._interrupt_resync(n2, n1)
        self._check(n2)
        self._expect_new_daemons(n2)

    def failover_to_old_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        n2.power_off()
        for database in self._databases:
            database.verify()
        n2.boot()
        self._check(n1)
        self._expect_new_daemons(n2)

    def power_cut_in_first_start_of_primary(self) -> None:
        n1, n2, n3 = hosts = self._cluster.hosts
        # The primary keeps its old daemon until the power cut.
        for host in (n3, n1):
            upgrade_by_hand(host, self._new)
        self._check(n1)
        power_off_together(hosts)
        for host in (n3, n2, n1):
            host.boot()
        _wait_for_installed_daemon(n1)
        power_off_together(hosts)
        for host in hosts:
            host.boot()
        self._check()
        self._expect_new_daemons(n1, n2)

    def old_blocks_are_repaired(self) -> None:
        for canary in self._canaries:
            canary.damage(canary.volume.wait_healthy().primary)
        self._check()

    def _expect_new_daemons(self, *hosts: Host) -> None:
        """Of the hosts with copies, only these may run the new mirror daemon."""
        for host in self._cluster.hosts[:2]:
            found = [runs(host, pid, self._new) for pid in mirror_pids(host)]
            expect(f"whether the daemons of {host.name} are new", set(found), {host in hosts})

    def _interrupt_resync(self, primary: Host, replica: Host) -> None:
        replica.power_off()
        write_ballast(self._databases[0], primary)
        replica.power_on()
        replica.limit_download(RESYNC_RATE)
        replica.up()
        wait_for_resync(replica, received=0)
        replica.power_off()
        replica.boot()

    def _check(self, primary: Host | None = None) -> None:
        recover(self._cluster, self._databases)
        for canary in self._canaries:
            roles = canary.volume.wait_healthy(primary)
            expect("the host without a copy", roles.spare.name, self._cluster.hosts[2].name)
            roles.primary.cli("volume", "verify", canary.volume.name)
            canary.expect_served(roles.primary)
            for host in (roles.primary, roles.replica):
                canary.expect_stored(host)


STAGES = [
    Mirrors.old_version,
    Mirrors.old_primary_with_new_replica,
    Mirrors.new_primary_with_old_replica,
    Mirrors.failover_to_old_replica,
    Mirrors.power_cut_in_first_start_of_primary,
    Mirrors.old_blocks_are_repaired,
]
