"""The faults of two hosts and their tie-breaker. Each returns with all three up and connected.

The database must commit during a single fault. Overlapping faults may stop it until they end.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from ..common import expect, wait_until
from ..common.hosts import Host
from .faults import Round, log
from .steps import TIMEOUT
from .tiebreaker import ELECTION, TRUST_FOR, Store, voters

# Seconds until each host has read the store again. Before that, its report may be out of date.
STORE_READ = 12


@dataclass(frozen=True)
class PairRound(Round):
    store: Store

    def link_loss(self) -> None:
        """Both hosts reach the store, and either may win."""
        with self._partitioned(self._holder()), self._one_writer():
            self.database.verify()
            self._pause(2, ELECTION)

    def isolated_primary(self) -> None:
        self._expect_takeover(self.roles.primary)

    def isolated_replica(self) -> None:
        self._expect_takeover(self.roles.replica)

    def short_isolation(self) -> None:
        with self._isolated(self._holder()), self._one_writer():
            self._pause(0.5, TRUST_FOR + 3)

    def store_loss(self) -> None:
        with self._undisturbed(), self._store_lost():
            self._pause(1, 25)
            self.database.wait_for_commit()

    def store_cut(self) -> None:
        with self._undisturbed(), self._store_cut(self._holder()):
            self._pause(1, 25)
            self.database.wait_for_commit()

    def emptied_store(self) -> None:
        with self._undisturbed():
            self._announce("empty the store")
            self.store.restore(None)
            time.sleep(STORE_READ)

    def restored_store(self) -> None:
        """The store forgets a vote while both hosts are in sync."""
        snapshot = self.store.snapshot()
        self._expect_takeover(self._holder())
        self.database.wait_for_commit()
        self.database.volume.wait_healthy()
        self._announce("restore the store")
        self.store.restore(snapshot)
        time.sleep(STORE_READ)

    def replica_loss_without_store(self) -> None:
        """The primary has taken the only vote by then, so it goes on."""
        primary = self.roles.primary
        with self._store_lost():
            wait_until(
                "one voter for each volume",
                lambda: all(len(names) == 1 for names in voters(primary)),
                TIMEOUT,
            )
            self.replica_loss()

    def host_and_store_loss(self) -> None:
        with ExitStack() as store, ExitStack() as host:
            store.enter_context(self._store_lost())
            self._pause(0, 3)
            host.enter_context(self._powered_off(self._holder()))
            self._pause(1, 20)
            self.random.choice([store, host]).close()
            self._pause(0, 10)

    def link_and_store_loss(self) -> None:
        """The store fails for one host or both, at any step of the vote."""
        with self._partitioned(self._holder()), self._one_writer():
            self._pause(0, 12)
            with self.random.choice([self._store_lost(), self._store_cut(self._holder())]):
                self._pause(1, 15)

    def store_emptied_in_partition(self) -> None:
        with self._partitioned(self._holder()), self._one_writer():
            self.database.wait_for_commit()
            time.sleep(TRUST_FOR)
            log("empty the store")
            self.store.restore(None)
            time.sleep(ELECTION)

    def blackout_with_one_return(self) -> None:
        with self._powered_off(*self._hosts):
            self._holder().boot()
            self._pause(2, ELECTION)

    def stale_copy_and_restored_store(self) -> None:
        """The store forgets that one host went on alone, and then only the other one runs."""
        snapshot, lost = self.store.snapshot(), self._holder()
        outages = [self._powered_off(lost), self._isolated(lost), self._partitioned(lost)]
        with self.random.choice(outages):
            winner = self.database.wait_for_commit()
            # A restore must not end within this time after a vote.
            time.sleep(TRUST_FOR)
            self.database.wait_for_commit()
            log(f"power off {winner.name}")
            winner.power_off()
            is_emptied = self.random.random() < 0.25
            log(f"{'empty' if is_emptied else 'restore'} the store")
            self.store.restore(None if is_emptied else snapshot)
        with self.database.fenced(*self._others(winner)):
            time.sleep(ELECTION + 5)
        log(f"boot {winner.name}")
        winner.boot()

    def _expect_takeover(self, lost: Host) -> None:
        with self._isolated(lost), self.database.fenced(lost):
            self.database.wait_for_commit(avoiding=lost)
            self.database.verify()

    @contextmanager
    def _one_writer(self) -> Iterator[None]:
        with self.database.writers() as writers:
            yield
        expect(f"{sorted(writers)} acknowledged rows; at most one did", len(writers) <= 1, True)

    @contextmanager
    def _undisturbed(self) -> Iterator[None]:
        """The server must outlive the block, and commit after it."""
        primary, database = self.roles.primary, self.database
        pids = database.pids(primary)
        yield
        expect("the server", database.wait_for_commit().name, primary.name)
        expect("the server is the same process", bool(pids & database.pids(primary)), True)

    @contextmanager
    def _isolated(self, host: Host) -> Iterator[None]:
        self._announce(f"isolate {host.name}")
        with self.store.isolating(host):
            yield
        log(f"reconnect {host.name}")

    @contextmanager
    def _store_lost(self) -> Iterator[None]:
        if self.random.choice(["killed", "silent"]) == "silent":
            with self._store_cut(*self._hosts):
                yield
        else:
            with self._store_fault("kill the store", self.store.stopped()):
                yield

    def _store_cut(self, *hosts: Host) -> AbstractContextManager[None]:
        names = ", ".join(host.name for host in hosts)
        return self._store_fault(f"cut the store from {names}", self.store.cut_from(*hosts))

    @contextmanager
    def _store_fault(self, name: str, fault: AbstractContextManager[None]) -> Iterator[None]:
        self._announce(name)
        with fault:
            yield
        log("the store is back")
        time.sleep(STORE_READ)


WEIGHTS: dict[Callable[[PairRound], None], int] = {
    PairRound.primary_loss: 3,
    PairRound.replica_loss: 2,
    PairRound.reboot: 2,
    PairRound.failed_disk: 1,
    PairRound.reverted_disk: 1,
    PairRound.killed_mirror: 2,
    PairRound.paused_mirror: 1,
    PairRound.killed_agent: 1,
    PairRound.link_loss: 2,
    PairRound.short_partition: 2,
    PairRound.one_way_partition: 2,
    PairRound.isolated_primary: 2,
    PairRound.isolated_replica: 1,
    PairRound.short_isolation: 2,
    PairRound.store_loss: 1,
    PairRound.store_cut: 1,
    PairRound.emptied_store: 1,
    PairRound.restored_store: 1,
    PairRound.blackout: 1,
    PairRound.blackout_with_one_return: 1,
    PairRound.during_resync: 1,
    PairRound.during_promotion: 1,
    PairRound.during_move: 1,
    PairRound.replica_loss_without_store: 1,
    PairRound.host_and_store_loss: 1,
    PairRound.link_and_store_loss: 1,
    PairRound.store_emptied_in_partition: 1,
    PairRound.stale_copy_and_restored_store: 2,
}
FAULTS = {fault.__name__: fault for fault in WEIGHTS}
DECK = [fault.__name__ for fault, weight in WEIGHTS.items() for _ in range(weight)]
