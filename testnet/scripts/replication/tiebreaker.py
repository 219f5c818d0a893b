"""The store that votes for two hosts, and its faults."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from ..backups.repositories import (
    Repository,
    install_minio,
    install_sshd,
    minio_repository,
    sftp_repository,
)
from ..cluster import Cluster
from ..common import expect, run, wait_until
from ..common.hosts import Host, partitioned
from .steps import TIMEOUT

STORES: dict[str, Callable[[Path], AbstractContextManager[Repository]]] = {
    "sftp": sftp_repository,
    "s3": minio_repository,
}
# Seconds. A host that has reached neither its peer nor the store for this long asks for no vote.
TRUST_FOR = 10
# Seconds. It is longer than a host needs to win a vote.
ELECTION = 15


def install_stores() -> None:
    install_sshd()
    install_minio()


class Store:
    def __init__(self, repository: Repository) -> None:
        assert repository.server
        self.repository = repository
        self.objects = repository.files / "starling-tiebreaker"
        self._server = repository.server

    def set(self, host: Host) -> None:
        host.cli("cluster", "tiebreaker", "set", self.repository.url, *self.repository.credentials)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Kill the server. Connections to it are refused."""
        self._server.stop()
        yield
        self._server.start()

    @contextmanager
    def cut_from(self, *hosts: Host) -> Iterator[None]:
        """Drop the traffic between the store and these hosts."""
        table = f"table ip store_{'_'.join(host.name for host in hosts)}"
        addresses, port = ", ".join(host.address for host in hosts), self._server.address[1]
        rules = f"""{table} {{
            chain input {{
                type filter hook input priority 0
                ip saddr {{ {addresses} }} tcp dport {port} drop
            }}
        }}
        """
        run("nft", "-f", "-", stdin=rules)
        try:
            yield
        finally:
            run("nft", f"delete {table}")

    @contextmanager
    def isolating(self, host: Host) -> Iterator[None]:
        """Cut the host from its peer and from the store. The client still reaches it."""
        with self.cut_from(host), partitioned(host):
            yield

    def snapshot(self) -> Path:
        directory = Path(tempfile.mkdtemp(dir=self.repository.password_file.parent))

        def copy() -> Path:
            """It fails if a host deletes an object meanwhile."""
            run("rm", "-rf", directory / "objects")
            run("cp", "-a", self.objects, directory / "objects")
            return directory / "objects"

        return wait_until("a snapshot of the store", copy)

    def restore(self, snapshot: Path | None) -> None:
        """Restart the server with the objects of a snapshot, which is used up, or with none."""
        with self.stopped():
            wait_until("the store to be empty", lambda: run("rm", "-rf", self.objects))
            if snapshot:
                snapshot.rename(self.objects)
                snapshot.parent.rmdir()


def voters(host: Host) -> list[list[str]]:
    """Return the hosts that vote for each volume, as this host reports them."""
    return [sorted(volume["voters"]) for volume in host.read("tiebreaker")["volumes"]]


def wait_for_votes(cluster: Cluster) -> None:
    """Wait until both hosts report that they and the store vote for every replicated volume."""

    def votes() -> bool:
        for host in cluster.hosts:
            view = host.read("tiebreaker")
            seen = {(volume["votes"], *sorted(volume["voters"])) for volume in view["volumes"]}
            expected = {(True, *sorted(cluster.names))}
            expect(f"{host.name} reports {view}", (seen, view["problems"]), (expected, []))
        return True

    wait_until("the tie-breaker to vote", votes, TIMEOUT)
