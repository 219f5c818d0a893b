"""The cluster's restic repository, and what each backup must contain.

The test reads every copy of a volume from its disk before a backup, and no service writes unasked.
A restored copy must therefore have exactly those records.
"""

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from ..backups.cheap_key import create_repository
from ..backups.repositories import Repository, s3_repository
from ..cluster import Cluster
from ..common import run
from ..common.hosts import Host
from .model import Violation, Volume
from .store import records_in
from .workload import Workload


@dataclass(frozen=True)
class Copy:
    """One node's copy of a volume. Its id survives a move and a replacement."""

    name: str
    id: str
    host: Host
    records: set[str]
    # Whether only a global service uses it.
    per_node: bool


def copies_on(hosts: Sequence[Host]) -> list[Copy]:
    """Return the current copies, with the records that they have now."""
    return [
        Copy(
            volume["name"], each["id"], host, records_in(host, each["directory"]), each["per_node"]
        )
        for host in hosts
        for volume in host.listed("volumes")
        for each in volume["copies"]
        if (each["node"], each["state"]) == (host.name, "current") and "replaced_by" not in volume
    ]


def check_equal(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Violation(f"{what}: expected {expected!r}, got {actual!r}")


class Backup:
    """The model at the time of a backup."""

    def __init__(self, id_: str, copies: Sequence[Copy], workloads: Sequence[Workload]) -> None:
        self.id = id_
        self.copies = {saved.id: saved for saved in copies}
        self.workloads = {workload: _snapshot(workload) for workload in workloads}
        volumes = [volume for workload in workloads for volume in workload.volumes]
        self._writers = {name: by for volume in volumes for name, by in volume.records.items()}

    def copies_of(self, name: str) -> list[Copy]:
        return [saved for saved in self.copies.values() if saved.name == name]

    def roll_back(self, current: Copy, volumes: Sequence[Volume]) -> None:
        """Apply to the model that a copy has this backup's records again."""
        saved = self.copies[current.id].records & self._writers.keys()
        for volume in volumes:
            if not current.records.isdisjoint(volume.records):
                volume.give_up(current.records)
                volume.records |= {name: self._writers[name] for name in saved}


def _snapshot(workload: Workload) -> Workload:
    snapshot = copy(workload)
    snapshot.mounts = [replace(volume, records=dict(volume.records)) for volume in workload.mounts]
    return snapshot


class Backups:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        # Oldest first. Expired ones stay, because the last copy of a volume must never expire.
        self.history: list[Backup] = []
        self.last_complete: Backup | None = None

    @cached_property
    def repository(self) -> Repository:
        """The first use starts an S3 server, which outlives every host, and configures backups."""
        cluster = self._cluster
        # `create_repository` syncs its file system, which takes long on a busy disk.
        memory = cluster.scratch / "s3"
        run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", memory)
        cluster.cleanup.callback(run, "umount", "--lazy", memory)
        repository = cluster.cleanup.enter_context(s3_repository(memory))
        create_repository(repository.files, repository.password_file.read_text().strip())
        # The hosts do not see that mount, which also has the password file.
        flags = [*repository.access, "--schedule=off", "--keep-last=3", "--max-pause=60s"]
        host = cluster.first
        run(host.binary, "backup", "configure", repository.url, *flags, env=host.env)
        return repository

    def newest_with(self, current: Copy) -> Backup | None:
        return next((each for each in reversed(self.history) if current.id in each.copies), None)

    def modification_times(self) -> dict[Path, int]:
        """Includes directories, so that a lock that came and went also shows."""
        return {path: path.stat().st_mtime_ns for path in self.repository.files.rglob("*")}
