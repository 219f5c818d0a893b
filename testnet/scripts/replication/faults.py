"""The faults of the campaign. Each returns with all hosts powered and connected."""

import errno
import os
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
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
# A fixed volume grows by the smallest step, and an elastic one by more than its first size.
FIXED_GROWTH_MIB = 16
ELASTIC_GROWTH_MIB = 96
# More than the space that a node holds back for its elastic volumes.
OVERFLOW_MIB = 192
# The hosts with `Hardware` disks, which cost CPU time. Each volume has a copy on one of them.
FAULTY_HOSTS = 2


def log(message: str) -> None:
    print(f"{time.strftime('%T')}  {message}", flush=True)


def write_ballast(database: Database, primary: Host) -> None:
    ballast = [f"of={database.directory}/ballast", "bs=1M", f"count={BALLAST_MIB}"]
    primary.cli("exec", database.job, "dd", "if=/dev/urandom", *ballast, "conv=fsync")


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
        """A killed mirror must write new records, even if its images are preallocated."""
        host = self.random.choice(self._hosts)
        log(f"fill the disk of {host.name}")
        with disk_filled(host):
            self._pause(0.5, 2)
            self.killed_mirror()
            self._pause(1, 5)

    def full_disk_in_resync(self) -> None:
        replica = self.roles.replica
        with ExitStack() as filled:
            with self._partitioned(replica):
                write_ballast(self.database, self.roles.primary)
                log(f"fill the disk of {replica.name}")
                filled.enter_context(disk_filled(replica))
            self._pause(1, 4)
            # An elastic volume is full while the disk of any copy is.
            if not self.database.is_elastic:
                self.database.wait_for_commit()

    def full_primary_disk(self) -> None:
        self._write_to_full_disk(self.roles.primary)

    def full_replica_disk(self) -> None:
        self._write_to_full_disk(self.roles.replica)

    def growth(self) -> None:
        self._announce("grow the volume")
        size = self._size()
        self.roles.primary.cli(*self._growth_command())
        if not self.database.is_elastic:
            wait_until("the new size", lambda: self._size() > size, TIMEOUT)
        self._remove_growth()

    def during_growth(self) -> None:
        """Cut the power while a file system is resized offline, or while its image fills."""
        primary, command = self.roles.primary, self._growth_command()
        files = self.database.volume.files(primary)
        victims = self.random.choice([[primary], [primary], [self.roles.replica], self._hosts])
        self._announce("grow the volume")
        with ThreadPoolExecutor(1) as pool:
            growing = pool.submit(primary.cli, *command, check=False)
            if not self.database.is_elastic:
                wait_until(
                    "the unmount", lambda: growing.done() or not files.exists(), TIMEOUT, 0.01
                )
            self._pause(0, 1.5 if self.database.is_elastic else 0.5)
            log(f"power off {', '.join(host.name for host in victims)}")
            power_off_together(victims)
            for host in victims:
                host.boot()
        self._remove_growth()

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
        source.cli("volume", "move", "-d", self.database.volume.name, target.name)
        self._pause(0, 2)
        self._interrupt(self.random.choice([source, target]))

    def checkpoint(self) -> None:
        """It stays through the later faults, until a rollback uses it."""
        for name in self._checkpoints():
            self._ask("volume", "checkpoint", "rm", self.database.volume.name, name)
        self._interrupt_command(self._mark(f"early-{self.random.getrandbits(32)}"))

    def rollback(self) -> None:
        """Return to a checkpoint, and then to the state that has all rows."""
        database, restore = self.database, ["volume", "checkpoint", "restore", "--yes"]
        volume = database.volume
        early = next(iter(self._checkpoints(on=self.roles.primary)), None)
        if not early:
            for name in self._checkpoints():
                self._ask("volume", "checkpoint", "rm", volume.name, name)
            self._ask(*self._mark(early := "early"))
            database.wait_for_commit()
        self._ask("stop", database.job)
        self._ask(*self._mark("late"))
        for name in (early, "late"):
            log(f"restore {name}")
            self._interrupt_command([*restore, volume.name, name])
            expect("the state is one of the two", self._marked() in (early, "late"), True)
            self._ask(*restore, volume.name, name)
            expect("the state", self._marked(), name)
            self.canary.expect_served(volume.wait_healthy().primary)
        self._ask("volume", "checkpoint", "rm", volume.name, "late")
        self._ask("start", database.job)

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

    def _write_to_full_disk(self, host: Host) -> None:
        """A fixed volume has reserved its space. An elastic one may fail, but only with ENOSPC."""
        volume, is_elastic = self.database.volume, self.database.is_elastic
        overflow = volume.files(self.roles.primary) / "overflow"
        size = ["bs=1M", f"count={OVERFLOW_MIB if is_elastic else BALLAST_MIB}", "conv=fsync"]
        self._announce(f"fill the disk of {host.name}")
        with disk_filled(host):
            self._pause(0, 2)
            dd = ["dd", "if=/dev/urandom", f"of={overflow}", "status=none", *size]
            errors = run(*dd, check=not is_elastic, env={"LC_ALL": "C"}).stderr.splitlines()
            others = [line for line in errors if not line.endswith(os.strerror(errno.ENOSPC))]
            expect("errors other than ENOSPC", others, [])
            self._pause(0.5, 3)
        log(f"free the disk of {host.name}")
        (volume.files(self.database.wait_for_commit()) / overflow.name).unlink(missing_ok=True)

    def _ask(self, *command: str) -> None:
        wait_until(" ".join(command), lambda: self.roles.primary.cli(*command), TIMEOUT, 0.5)

    def _checkpoints(self, on: Host | None = None) -> list[str]:
        """Return the names of those that were made by hand."""
        items = self.roles.primary.items("volume", "checkpoint", "ls", self.database.volume.name)
        own = [item for item in items if not on or on.name in item["nodes"]]
        return [item["name"] for item in own if not item["is_automatic"]]

    def _mark(self, name: str) -> list[str]:
        """Write a checkpoint's name to the volume, and return the command that makes it."""
        volume = self.database.volume
        (volume.files(self.roles.primary) / "mark").write_text(name)
        return ["volume", "checkpoint", "create", volume.name, name]

    def _marked(self) -> str:
        volume = self.database.volume

        def read() -> str:
            return run("cat", volume.files(volume.wait_healthy().primary) / "mark").stdout

        return wait_until("the mount", read, TIMEOUT)

    def _interrupt_command(self, command: list[str]) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self._hosts[-1].cli, *command, check=False, timeout=2 * TIMEOUT)
            self._pause(0, 1.5)
            self._interrupt(self._holder())

    def _size(self) -> int:
        return int(self.database.volume.view(self.roles.primary)["replication"]["size"])

    def _growth_command(self) -> list[str]:
        database = self.database
        if database.is_elastic:
            file = [f"of={database.directory}/growth", "bs=1M", f"count={ELASTIC_GROWTH_MIB}"]
            return ["exec", database.job, "dd", "if=/dev/urandom", *file, "conv=fsync"]
        size = self._size() + FIXED_GROWTH_MIB * MIB
        return ["volume", "update", database.volume.name, f"--size={size // MIB}M"]

    def _remove_growth(self) -> None:
        """The next growth then writes to blocks that the images have released."""
        database = self.database
        if database.is_elastic:
            remove = ["exec", database.job, "rm", "-f", f"{database.directory}/growth"]
            wait_until("the removal", lambda: database.wait_for_commit().cli(*remove), TIMEOUT)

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
    Round.full_primary_disk: 2,
    Round.full_replica_disk: 2,
    Round.growth: 2,
    Round.during_growth: 3,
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
    Round.checkpoint: 3,
    Round.rollback: 2,
    Round.last_copy_loss: 1,
}
FAULTS = {fault.__name__: fault for fault in WEIGHTS}
DECK = [fault.__name__ for fault, weight in WEIGHTS.items() for _ in range(weight)]
NEED_HARDWARE = {"unreadable_block", "slow_disk", "stalled_disk", "hung_disk"}
