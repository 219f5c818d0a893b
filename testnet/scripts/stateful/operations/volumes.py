"""Operations that carry data elsewhere: moves, drains, backups and restores."""

import tarfile
from pathlib import Path

from ..model import Violation
from ..store import RECORDS
from ..workload import State
from ..world import PATIENCE, World
from .lifecycle import stop_workload
from .registry import Choices, only_if, operation


def start_move(world: World, choose: Choices) -> tuple[str, str] | None:
    """Start moving any copy. Return its volume and target, or `None` if the move is refused."""
    only_if(world.healthy)
    world.synchronize()
    host = choose(world.cluster.hosts)
    copies = [
        (volume["name"], copy["node"])
        for volume in world.listed_volumes(host)
        for copy in volume["copies"]
        if copy["state"] == "current"
    ]
    name, source = choose(copies)
    target = choose([node for node in sorted(world.cluster.names) if (name, node) not in copies])
    command = ["volume", "move", "-d", name, target, "--from", source]
    accepted = world.attempt(lambda: world.clients[host].starling(*command))
    return (name, target) if accepted else None


@operation(weight=5)
def move(world: World, choose: Choices) -> bool:
    if not (started := start_move(world, choose)):
        return False
    name, target = started
    world.synchronize()
    for workload in world.workloads:
        world.settle(workload)
    return target in world.homes(world.cluster.first, name)


@operation(weight=1)
def drain(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    host = world.drained = choose(world.cluster.hosts)
    flag = choose(["--move-volumes", "--move-volumes", "--deadline=0"])
    world.require(lambda: world.clients[host].starling("node", "drain", host.name, flag))
    world.watch(PATIENCE)
    return True


@operation(weight=6)
def back_up(world: World, choose: Choices) -> bool:
    """Export a volume. The archive has all records, or the command fails and keeps the old one."""
    only_if(world.all_powered and not world.isolated)
    name, volume = choose(
        [(each.name, each) for each in world.volumes if each.name and each.records]
    )
    host = choose(world.cluster.hosts)
    only_if(len(world.require(lambda: world.homes(host, name))) == 1)
    archive = world.cluster.scratch / f"{name}.tar"
    before = archive.read_bytes() if archive.exists() else None
    export = world.clients[host].starling
    if not world.attempt(lambda: export("volume", "export", name, "-o", archive)):
        if before and not (archive.exists() and archive.read_bytes() == before):
            raise Violation(f"a failed export of {name} destroyed the previous archive")
        return False
    found = _archived_records(archive)
    for replica in set(volume.records.values()):
        volume.check(f"the export of {name}", found, replica)
    volume.backup, volume.backed_up = archive, dict(volume.records)
    return True


def _archived_records(archive: Path) -> set[str]:
    with tarfile.open(archive) as tar:
        for member in tar:
            if Path(member.name).name == RECORDS and (file := tar.extractfile(member)):
                return set(file.read().decode(errors="replace").split())
    return set()


@operation(weight=3)
def restore(world: World, choose: Choices) -> bool:
    """Stop a workload and replace its data with a backup, which deletes the later records."""
    only_if(world.healthy)
    volume = choose([volume for volume in world.volumes if volume.backup])
    name, archive = volume.name, volume.backup
    assert name and archive
    host = choose(world.cluster.hosts)
    world.synchronize()
    only_if(len(world.homes(host, name)) == 1)
    for workload in world.available(State.RUNNING):
        if volume in workload.mounts:
            stop_workload(world, workload)
    starling = world.clients[host].starling
    if not world.attempt(lambda: starling("volume", "import", "--replace", name, "-i", archive)):
        return False
    volume.restore()
    return True
