"""Operations of `starling compose` alone: changing `--copies`, edits, and undoing updates."""

from ..front_ends.compose import StarlingCompose
from ..model import Violation
from ..store import NAMED, RECORDS
from ..workload import State
from ..world import World
from .faults import power_cut
from .registry import CHECKPOINTS, Choices, only_if, operation


def _projects(world: World) -> list[StarlingCompose]:
    only_if(world.healthy)
    return [each for each in world.available(State.RUNNING) if isinstance(each, StarlingCompose)]


def _toggle_copies(world: World, choose: Choices) -> StarlingCompose:
    project = choose(_projects(world))
    # Several replicas cannot take their anonymous volumes out of the project's volume.
    only_if(project.copies == 1 or "anonymous" not in project.features or project.replicas == 1)
    if project.copies > 1:
        for volume in project.mounts:
            if not volume.shared:
                volume.give_up({name for name, by in volume.records.items() if by > 1})
    world.synchronize()
    project.set_copies(2 if project.copies == 1 else 1)
    return project


@operation(weight=4)
def convert(world: World, choose: Choices) -> bool:
    """Move a project's data into a replicated volume, or back."""
    project = _toggle_copies(world, choose)
    world.change(project, project.create, replaces=True)
    world.synchronize()
    return True


@operation(weight=1)
def interrupt_convert(world: World, choose: Choices) -> bool:
    project = _toggle_copies(world, choose)
    world.begin(project, project.create, choose([0.3, 0.6, 1, 1.5, 2.5]))
    return power_cut(world, choose)


@operation(weight=5)
def edit(world: World, choose: Choices) -> bool:
    """An edit arrives beside the records. With `--copies 2`, no later fault may undo it."""
    project = choose([each for each in _projects(world) if "seeded" in each.features])
    word = project.edit()
    restarts = choose([False, True])
    world.change(project, project.restart if restarts else project.create, replaces=restarts)
    project.delivered = word
    world.check_replicas()
    if project.copies == 1:
        project.delivered = None
    return True


def _replicated(world: World, choose: Choices) -> StarlingCompose:
    project = choose([each for each in _projects(world) if each.copies > 1 and not each.up_flags])
    world.synchronize()
    return project


@operation(weight=2, group=CHECKPOINTS)
def bad_update(world: World, choose: Choices) -> bool:
    """The guard brings back the records that a release has deleted."""
    project = _replicated(world, choose)
    if choose([False, True]):
        return world.change(project, project.try_bad_update, replaces=True)
    world.begin(project, project.try_bad_update, choose([0.5, 1, 2, 3, 4]))
    return power_cut(world, choose)


@operation(weight=2, group=CHECKPOINTS)
def roll_back_data(world: World, choose: Choices) -> bool:
    """The records from before an update stay, and those from after it go."""
    project = _replicated(world, choose)
    kept = [dict(volume.records) for volume in project.mounts]
    project.version += 1
    world.change(project, project.update, replaces=True)
    world.write(project, world.replicas()[project][0])
    later = set(project.mounts[0].records) - set(kept[0])
    for volume, records in zip(project.mounts, kept, strict=True):
        volume.records = records
    project.version -= 1
    world.change(project, project.roll_back_with_data, replaces=True)
    for replica in world.replicas()[project]:
        if found := later & (replica.read(f"{NAMED}/{RECORDS}") or set()):
            raise Violation(f"{replica} still has {sorted(found)}")
    # The checkout has the release that was undone.
    return world.change(project, project.create)
