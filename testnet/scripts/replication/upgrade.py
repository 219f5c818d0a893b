"""Upgrade the nodes of replicated volumes while PostgreSQL and SQLite commit rows.

Each version serves as the primary of the other, and power cuts interrupt the new daemon's first
start and resync. After each stage the volumes must have every row, be healthy and pass `verify`.
"""

import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from ..cluster import Cluster, start_cluster
from ..common import Failure, Report, argument_parser, expect, run_main, wait_until
from ..common.checks import executable
from ..common.hosts import Host, power_off_together
from ..upgrade_build import build_commit, resolve_commit
from .chaos import SETUP, check_at_end, recover, report_failure
from .databases import Database, Postgres, Sqlite, clients
from .disks import Canary
from .faults import RESYNC_RATE, wait_for_resync, write_ballast
from .steps import TIMEOUT, mirror_pids


def _host_with_own_binary(binary: Path, scratch: Path, number: int, disk_bytes: int) -> Host:
    host = Host(scratch / f"n{number}/starling", scratch, number, disk_bytes)
    shutil.copy(binary, host.binary)
    return host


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


class Upgrade:
    """The first two hosts have the copies, and the third only votes."""

    def __init__(self, cluster: Cluster, databases: Sequence[Database], new: Path) -> None:
        self._cluster, self._databases, self._new = cluster, databases, new
        self._canaries: list[Canary] = []

    def old_version(self) -> None:
        n1 = self._cluster.first
        recover(self._cluster, self._databases)
        Postgres.sync_settings(n1)
        self._canaries = [Canary(database.volume, n1) for database in self._databases]
        self._check(n1)

    def old_primary_with_new_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        self._upgrade_agent(n2)
        _wait_for_installed_daemon(n2)
        self._interrupt_resync(n1, n2)
        self._check(n1)

    def new_primary_with_old_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        for database in self._databases:
            n2.cli("volume", "move", database.name, n2.name)
        self._check(n2)
        self._interrupt_resync(n2, n1)
        self._check(n2)

    def failover_to_old_replica(self) -> None:
        n1, n2, _ = self._cluster.hosts
        n2.power_off()
        for database in self._databases:
            database.verify()
        n2.boot()
        self._check(n1)

    def power_cut_in_first_start_of_primary(self) -> None:
        n1, n2, n3 = hosts = self._cluster.hosts
        # The primary keeps its old daemon until the power cut.
        for host in (n3, n1):
            self._upgrade_agent(host)
        self._check(n1)
        power_off_together(hosts)
        for host in (n3, n2, n1):
            host.boot()
        _wait_for_installed_daemon(n1)
        power_off_together(hosts)
        for host in hosts:
            host.boot()
        self._check()

    def old_blocks_are_repaired(self) -> None:
        for canary in self._canaries:
            canary.damage(canary.volume.wait_healthy().primary)
        self._check()

    def _upgrade_agent(self, host: Host) -> None:
        staged = host.binary.with_suffix(".new")
        shutil.copy(self._new, staged)
        staged.rename(host.binary)
        host.cli("down")
        host.up()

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
    Upgrade.old_version,
    Upgrade.old_primary_with_new_replica,
    Upgrade.new_primary_with_old_replica,
    Upgrade.failover_to_old_replica,
    Upgrade.power_cut_in_first_start_of_primary,
    Upgrade.old_blocks_are_repaired,
]


def main() -> int:
    parser = argument_parser("upgrade-mirror", __doc__)
    origin = parser.add_mutually_exclusive_group(required=True)
    origin.add_argument("--from", dest="commit", metavar="COMMIT", help="the version to start with")
    origin.add_argument("--old", type=executable, metavar="BINARY", help="an existing build of it")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="save the logs of a failure here")
    args = parser.parse_args()
    old = args.old or build_commit(resolve_commit(args.commit))

    report = Report()
    with start_cluster(old, replace(SETUP, hosts=[_host_with_own_binary] * 3)) as cluster:
        cluster.first.cli("node", "cordon", cluster.hosts[2].name)
        databases = [Postgres(cluster), Sqlite(cluster)]
        for database in databases:
            database.start(cluster.first, 2)
        upgrade = Upgrade(cluster, databases, args.starling)
        with clients(databases, cluster.hosts):
            for stage in STAGES:
                with report.test(stage.__name__.replace("_", " ")):
                    stage(upgrade)
                if report.failed:
                    report_failure(cluster, args.logs)
                    raise Failure("the remaining stages depend on the one that failed")
        with report.test("the databases and file systems are consistent"):
            check_at_end(cluster, databases)
    return report.finish()


if __name__ == "__main__":
    run_main(main)
