"""Backups of the cluster with restic, and restores of one volume. No command is retried."""

from collections.abc import Sequence
from enum import Enum

from ...backups import steps
from ...common import expect
from ...common.hosts import Host
from ..backups import Backup, Copy, check_equal, copies_on
from ..interruptions import RESTORES_DATA, SAVES_DATA, Fault, interrupt
from ..store import RECORDS
from ..workload import State
from ..world import World
from .lifecycle import stop_workload
from .registry import BACKUPS, Choices, only_if, operation

NEW_NAME = "restored"


class Target(Enum):
    """What a restore writes, and the flag for that."""

    VOLUME = "--replace"
    FILE = f"--path={RECORDS}"
    NEW_VOLUME = f"--as={NEW_NAME}"


def current_copies(world: World) -> list[Copy]:
    world.synchronize()
    return copies_on(world.cluster.hosts)


def write_everywhere(world: World) -> None:
    """Give each replica a record that no backup has."""
    for workload, replicas in world.replicas().items():
        for replica in replicas:
            world.write(workload, replica)


def configure_backups(world: World) -> None:
    world.log(f"the repository is {world.backups.repository.url}")
    world.wait(
        "all hosts to have the backup settings",
        lambda: all(host.read("backups/status")["configured"] for host in world.cluster.hosts),
    )


def run_backup(world: World, host: Host, copies: Sequence[Copy], state: str) -> Backup:
    world.log(f"{host.name}$ starling backup run")
    report = steps.back_up(host, state)
    world.log(f"backup {report['id']} is {state}")
    absent = {copy.name for copy in copies if copy.records} - set(report["volumes"])
    check_equal("volumes that the backup lacks", absent, set())
    world.backups.history.append(backup := Backup(report["id"], copies, world.workloads))
    return backup


def complete_backup(world: World, host: Host) -> Backup:
    configure_backups(world)
    copies = current_copies(world)
    backup = world.backups.last_complete = run_backup(world, host, copies, "complete")
    names = {copy.name for copy in copies if copy.records}

    def reported() -> bool:
        status = host.read("backups/status")
        expect("problems", (status.get("problem"), status.get("damage")), (None, None))
        last = {name: status.get("volumes", {}).get(name, {}).get("id") for name in names}
        expect("last good backups", last, dict.fromkeys(names, backup.id))
        return True

    world.wait("the status to report the backup", reported)
    return backup


def last_backup(world: World) -> Backup:
    """Return the last complete backup. If there is none, make one."""
    return world.backups.last_complete or complete_backup(world, world.cluster.first)


@operation(weight=2, group=BACKUPS)
def back_up_cluster(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    complete_backup(world, choose(world.cluster.hosts))
    return True


@operation(weight=1, group=BACKUPS)
def interrupt_backup(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    busy = {replica.host for replicas in world.replicas().values() for replica in replicas}
    host = choose([host for host in world.cluster.hosts if host.name in busy])
    fault = choose([Fault.KILL_AGENT, Fault.POWER_CUT])
    back_up_interrupted(world, choose(world.cluster.hosts), host, fault)
    return True


def back_up_interrupted(world: World, client: Host, host: Host, fault: Fault) -> None:
    """Afterwards no service stays paused, and the next backup is complete."""
    configure_backups(world)
    write_everywhere(world)
    interrupt(
        world, world.clients[client], ["backup", "run"], host=host, pattern=SAVES_DATA, fault=fault
    )
    world.recover()
    for workload, replicas in world.replicas().items():
        for replica in replicas:
            # A restart may still be replacing the replica.
            is_stuck = not world.write(workload, replica) and replica.is_running()
            check_equal(f"{replica} is paused", is_stuck, False)
    complete_backup(world, client)


@operation(weight=1, group=BACKUPS)
def remove_backups(world: World, choose: Choices) -> bool:
    """Delete the backups before the last complete one, which must remain restorable."""
    only_if(world.healthy and world.backups.last_complete)
    host = choose(world.cluster.hosts)
    clients, ids = world.clients[host], steps.backup_ids(host)
    last = ids.index(last_backup(world).id)
    clients.refused("last_copy", "backup", "rm", *ids)
    if older := ids[:last]:
        clients.starling("backup", "rm", "--force", *older)
    check_equal("remaining backups", steps.backup_ids(host), ids[last:])
    clients.starling("backup", "prune")
    clients.starling("backup", "verify", ids[last])
    return bool(older)


def _restorable(world: World) -> list[str]:
    """Return the named volumes that have one copy, both now and with records in a backup."""
    only_if(world.healthy and world.backups.history)
    copies = current_copies(world)
    named = {volume.name for volume in world.volumes if volume.records}
    return [
        copy.name
        for copy in copies
        if copy.name in named
        and sum(other.name == copy.name for other in copies) == 1
        and (backup := world.backups.newest_with(copy))
        and len(backup.copies_of(copy.name)) == 1
        and backup.copies[copy.id].records
    ]


def _only_copy(world: World, name: str) -> Copy:
    copies = [copy for copy in current_copies(world) if copy.name == name]
    check_equal(f"copies of {name}", len(copies), 1)
    return copies[0]


@operation(weight=2, group=BACKUPS)
def restore_volume(world: World, choose: Choices) -> bool:
    name = choose(_restorable(world))
    restore_from_backup(world, choose(world.cluster.hosts), name, choose(list(Target)))
    return True


@operation(weight=1, group=BACKUPS)
def interrupt_restore(world: World, choose: Choices) -> bool:
    name, client = choose(_restorable(world)), choose(world.cluster.hosts)
    restore_from_backup(world, client, name, choose(list(Target)), choose(list(Fault)))
    return True


def restore_from_backup(
    world: World, client: Host, name: str, target: Target, fault: Fault | None = None
) -> None:
    """An interrupted restore changes no volume, and the same command then succeeds."""
    write_everywhere(world)
    for workload in world.available(State.RUNNING):
        if target is Target.VOLUME and any(volume.name == name for volume in workload.mounts):
            stop_workload(world, workload)
    current = _only_copy(world, name)
    backup = world.backups.newest_with(current)
    assert backup
    args = ["backup", "restore", f"--volume={name}", f"--node={current.host.name}", target.value]
    if fault:
        interrupt(
            world,
            world.clients[client],
            args,
            host=current.host,
            pattern=RESTORES_DATA,
            fault=fault,
        )
        world.recover()
        check_equal("the volume after the interruption", _only_copy(world, name), current)
        check_equal("nodes with an incomplete new volume", world.homes(client, NEW_NAME), [])
    starling = world.clients[client].starling
    check_equal("the restored backup", starling(*args, "-q").strip(), backup.id)
    if target is Target.NEW_VOLUME:
        restored = _only_copy(world, NEW_NAME)
        check_equal("the original volume", _only_copy(world, name), current)
        starling("volume", "rm", NEW_NAME)
    else:
        backup.roll_back(current, world.volumes)
        restored = _only_copy(world, name)
    check_equal(f"records of {restored.name}", restored.records, backup.copies[current.id].records)
