"""The faults of the campaign. Each returns with all hosts powered and connected."""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ..common import Failure, expect, run, wait_until
from ..common.hosts import Host, partitioned, power_off_together
from ..hardware import disk_filled, disk_slow, revert_disk, snapshot_disk
from .databases import COMMIT_INTERVAL, Database
from .disks import Canary, copies_hung
from .steps import MIB, TIMEOUT, Roles, Volume, mirror_pids, signal_mirror

# A resync of the ballast then takes four seconds, so a fault can interrupt it.
BALLAST_MIB = 4
RESYNC_RATE = "8mbit"
PROMOTION_DELAY = 10
# The hosts with `Hardware` disks, which cost CPU time. Each volume has a copy on one of them.
FAULTY_HOSTS = 2


def log(message: str) -> None:
    print(f"{time.strftime('%T')}  {message}", flush=True)


def write_ballast(database: Database, primary: Host) -> None:
    ballast = [f"of={database.directory}/ballast", "bs=1M", f"count={BALLAST_MIB}"]
    primary.cli("exec", database.name, "dd", "if=/dev/urandom", *ballast, "conv=fsync")


def wait_for_resync(replica: Host, received: int) -> None:
    """Wait until the replica's traffic counter shows that a resync is in progress."""
    wait_until(
        "the resync", lambda: replica.received_bytes() > received + MIB, TIMEOUT, interval=0.2
    )


@dataclass(frozen=True)
class Round:
    """One fault, aimed at one database. It also hits the other's copies on the same hosts."""

    database: Database
    canary: Canary
    roles: Roles
    random: random.Random

    def primary_loss(self) -> None:
        with self._powered_off(self.roles.primary):
            self.database.verify()

    def replica_loss(self) -> None:
        with self._powered_off(self.roles.replica):
            self.database.wait_for_commit()

    def reboot(self) -> None:
        with self._powered_off(self.random.choice(self._hosts)):
            self._pause(0, 2)

    def blackout(self) -> None:
        with self._powered_off(*self.random.sample(self._hosts, len(self._hosts))):
            pass

    def blackout_without_primary(self) -> None:
        """The database must recover from what the replica had synced."""
        with self._powered_off(*self._hosts):
            for host in self._others(self.roles.primary):
                host.boot()
            self.database.verify()

    def primary_partition(self) -> None:
        primary, database = self.roles.primary, self.database
        pids = database.pids(primary)
        expect(f"{primary.name} runs {database.name}", bool(pids), True)
        with self._partitioned(primary), database.fenced(primary):
            database.wait_for_commit(avoiding=primary)
        wait_until("the old task to end", lambda: not pids & database.pids(primary), TIMEOUT)

    def short_partition(self) -> None:
        with self._partitioned(self.random.choice(self._hosts)):
            self._pause(0.5, 6)

    def one_way_partition(self) -> None:
        host, inbound = self._holder(), self.random.choice([True, False])
        log(f"drop traffic {'to' if inbound else 'from'} {host.name}")
        with partitioned(host, inbound=inbound, outbound=not inbound):
            self._pause(2, 13)

    def partial_partition(self) -> None:
        """The primary and the replica each form a majority with the third host."""
        with partitioned(self.roles.primary, peer=self.roles.replica):
            self._pause(2, 12)
            self.database.wait_for_commit()

    def failed_disk(self) -> None:
        host = self._holder()
        self._announce(f"fail the disk of {host.name}")
        host.fail_disk()
        self.database.wait_for_commit(avoiding=host)
        with self._powered_off(host):
            pass

    def write_errors(self) -> None:
        """ext4 rejects writes to an immutable file, also through open descriptors."""
        host = self._holder()
        image = host.path(self.database.volume.image(host))
        self._announce(f"fail writes to the image on {host.name}")
        run("chattr", "+i", image)
        self._pause(0.5, 3)
        run("chattr", "-i", image)

    def full_disk(self) -> None:
        """Images are preallocated, so a killed mirror supplies the need to write new records."""
        host = self.random.choice(self._hosts)
        log(f"fill the disk of {host.name}")
        with disk_filled(host):
            self._pause(0.5, 2)
            self.killed_mirror()
            self._pause(1, 5)

    def full_disk_in_resync(self) -> None:
        replica = self.roles.replica
        log(f"fill the disk of {replica.name}")
        with disk_filled(replica):
            with self._partitioned(replica):
                write_ballast(self.database, self.roles.primary)
            self._pause(1, 4)
            self.database.wait_for_commit()

    def damaged_block(self) -> None:
        host = self._holder()
        log(f"damage a block on {host.name}")
        self.canary.damage(host, self.random.randrange(Canary.BLOCKS))
        self._expect_repair()

    def unreadable_block(self) -> None:
        host = self._faulty_holder()
        log(f"make a block unreadable on {host.name}")
        self.canary.make_unreadable(host, self.random.randrange(Canary.BLOCKS))
        self._expect_repair()

    def slow_disk(self) -> None:
        host = self._faulty_holder()
        self._announce(f"slow down the disk of {host.name}")
        with disk_slow(host, bytes_per_second=self.random.uniform(1, 4) * MIB):
            write_ballast(self.database, self.roles.primary)
            expect("the server", self.database.wait_for_commit().name, self.roles.primary.name)

    def stalled_disk(self) -> None:
        with self._hung(self._faulty_holder()):
            self._pause(1, 10)

    def hung_disk(self) -> None:
        host = self._faulty_holder()
        with self._hung(host):
            self.database.wait_for_commit(avoiding=host)

    def reverted_disk(self) -> None:
        host, cluster = self.random.choice(self._hosts), self.database.volume.cluster
        log(f"snapshot the disk of {host.name}")
        snapshot = snapshot_disk(host)
        self._pause(1, 3)
        # A snapshot stalls the disk. The revert must not hit a volume's only in-sync copy.
        self.database.wait_for_commit()
        for name in cluster.volumes():
            Volume(cluster, name).wait_healthy()
        with self._powered_off(host):
            revert_disk(host, snapshot)
        snapshot.unlink()

    def killed_mirror(self) -> None:
        host = self._holder()
        self._announce(f"kill the mirror of {host.name}")
        signal_mirror(host, "KILL")

    def paused_mirror(self) -> None:
        host = self._holder()
        self._announce(f"pause the mirror of {host.name}")
        signal_mirror(host, "STOP")
        self._pause(1, 12)
        if mirror_pids(host):
            signal_mirror(host, "CONT")

    def killed_agent(self) -> None:
        host = self._holder()
        log(f"kill the agent of {host.name}")
        run(*host.prefix, "kill", "-s", "KILL", str(host.read("status")["pid"]))
        self._pause(0.5, 4)
        host.up()

    def during_resync(self) -> None:
        primary, replica, database = self.roles.primary, self.roles.replica, self.database
        with self._partitioned(replica):
            write_ballast(database, primary)
            replica.limit_download(RESYNC_RATE)
            received = replica.received_bytes()
        wait_for_resync(replica, received)
        self._pause(0, 2)
        self._interrupt(self._holder())
        replica.limit_download(None)

    def during_promotion(self) -> None:
        with self._powered_off(self.roles.primary):
            self._pause(PROMOTION_DELAY - 1, PROMOTION_DELAY + 2)
            self._interrupt(self.random.choice(self._others(self.roles.primary)))

    def during_move(self) -> None:
        source = self.roles.primary
        target = self.random.choice(self._others(source))
        wait_until(
            "the nodes to accept work after a full disk",
            lambda: not any(node.get("declines") for node in source.listed("nodes")),
        )
        log(f"move to {target.name}")
        source.cli("volume", "move", "-d", self.database.name, target.name)
        self._pause(0, 2)
        self._interrupt(self.random.choice([source, target]))

    def last_copy_loss(self) -> None:
        """A majority that has only a stale copy must not run the database."""
        if len(self.roles.replicas) > 1:
            with self._powered_off(self.roles.primary, self.roles.replica):
                return
        with self._partitioned(self.roles.replica):
            self.database.wait_for_commit()
            log(f"power off {self.roles.primary.name}")
            self.roles.primary.power_off()
        known = len(self.database.acknowledged)
        time.sleep(PROMOTION_DELAY + 5)
        for _, host in self.database.acknowledged[known:]:
            if host != self.roles.primary:
                raise Failure(f"{host.name} committed without an in-sync copy")
        self.roles.primary.boot()

    def _expect_repair(self) -> None:
        """A read, a scrub or the recovery from a power cut is the first to meet the block."""
        volume = self.database.volume
        match self.random.choice(["read", "read", "scrub", "scrub", "blackout"]):
            case "read":
                self.canary.expect_served(self.roles.primary)
            case "blackout":
                self.blackout()
                self.database.wait_for_commit()
        roles = volume.wait_healthy()
        roles.primary.cli("volume", "verify", volume.name)
        for holder in (roles.primary, *roles.replicas):
            self.canary.expect_stored(holder)

    @contextmanager
    def _hung(self, host: Host) -> Iterator[None]:
        self._announce(f"hang the disk of {host.name}")
        with copies_hung(self.database.volume.cluster, host):
            yield
        log(f"release the disk of {host.name}")

    def _interrupt(self, host: Host) -> None:
        match self.random.choice(["power", "partition", "mirror"]):
            case "partition":
                with self._partitioned(host):
                    self._pause(1, 5)
            case "mirror" if mirror_pids(host):
                log(f"kill the mirror of {host.name}")
                signal_mirror(host, "KILL")
            case _:
                with self._powered_off(host):
                    pass

    @contextmanager
    def _powered_off(self, *hosts: Host) -> Iterator[None]:
        self._announce(f"power off {', '.join(host.name for host in hosts)}")
        power_off_together(hosts)
        yield
        for host in hosts:
            if not host.powered:
                log(f"boot {host.name}")
                host.boot()

    @contextmanager
    def _partitioned(self, host: Host) -> Iterator[None]:
        self._announce(f"partition {host.name}")
        with partitioned(host):
            yield
        log(f"reconnect {host.name}")

    def _announce(self, fault: str) -> None:
        """Commit without pauses for a moment, so that the fault finds a write in flight."""
        self.database.burst_until = time.monotonic() + 5 * COMMIT_INTERVAL
        time.sleep(2 * COMMIT_INTERVAL)
        log(fault)

    @property
    def _hosts(self) -> list[Host]:
        return [self.roles.primary, *self.roles.replicas, *self.roles.spares]

    def _others(self, host: Host) -> list[Host]:
        return [other for other in self._hosts if other != host]

    def _holder(self) -> Host:
        return self.random.choice([self.roles.primary, self.roles.replica])

    def _faulty_holder(self) -> Host:
        holders = [self.roles.primary, *self.roles.replicas]
        return self.random.choice([host for host in holders if host.number <= FAULTY_HOSTS])

    def _pause(self, shortest: float, longest: float) -> None:
        time.sleep(self.random.uniform(shortest, longest))


# Faults with a quick recovery occur more often.
WEIGHTS: dict[Callable[[Round], None], int] = {
    Round.primary_loss: 1,
    Round.replica_loss: 1,
    Round.reboot: 3,
    Round.blackout: 2,
    Round.blackout_without_primary: 1,
    Round.primary_partition: 1,
    Round.short_partition: 3,
    Round.one_way_partition: 2,
    Round.partial_partition: 1,
    Round.failed_disk: 1,
    Round.write_errors: 1,
    Round.full_disk: 2,
    Round.full_disk_in_resync: 1,
    Round.damaged_block: 4,
    Round.unreadable_block: 4,
    Round.slow_disk: 2,
    Round.stalled_disk: 1,
    Round.hung_disk: 1,
    Round.reverted_disk: 2,
    Round.killed_mirror: 3,
    Round.paused_mirror: 1,
    Round.killed_agent: 1,
    Round.during_resync: 2,
    Round.during_promotion: 1,
    Round.during_move: 2,
    Round.last_copy_loss: 1,
}
FAULTS = {fault.__name__: fault for fault in WEIGHTS}
DECK = [fault.__name__ for fault, weight in WEIGHTS.items() for _ in range(weight)]
NEED_HARDWARE = {"unreadable_block", "slow_disk", "stalled_disk", "hung_disk"}
