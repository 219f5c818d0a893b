"""Operations on one workload, through its front end."""

from collections import Counter

from ...common.hosts import Host
from ..front_ends import FRONT_ENDS
from ..front_ends.compose import Project
from ..front_ends.docker import Container
from ..front_ends.native import Service
from ..workload import State, Workload
from ..world import World
from .registry import Choices, only_if, operation

MAX_WORKLOADS = 6


def deploy(world: World, workload: Workload, state: State = State.RUNNING) -> bool:
    workload.state = state
    workload.creations += 1
    return world.change(workload, workload.create)


def _existing(world: World) -> list[Workload]:
    return [workload for workload in world.workloads if workload.state is not State.REMOVED]


@operation(weight=3)
def create(world: World, choose: Choices) -> bool:
    only_if(len(_existing(world)) < MAX_WORKLOADS)
    counts = Counter(map(type, _existing(world)))
    fewest = min(counts[FRONT_ENDS[name]] for name in world.variants)
    name = choose([name for name in world.variants if counts[FRONT_ENDS[name]] == fewest])
    variant = choose(world.variants[name])
    return create_workload(world, name, variant, choose(world.cluster.powered))


def create_workload(world: World, name: str, variant: str, host: Host) -> bool:
    clients = world.clients[host]
    workload = FRONT_ENDS[name](len(world.workloads) + 1, variant, clients, world.projects)
    world.workloads.append(workload)
    world.log(f"{workload.name}: {name}, {variant}")
    return deploy(world, workload)


@operation(weight=5)
def create_again(world: World, choose: Choices) -> bool:
    """Create a removed workload again. A container may be left created but never started."""
    only_if(len(_existing(world)) <= MAX_WORKLOADS)
    workload = choose(world.available(State.REMOVED))
    if isinstance(workload, Container):
        return deploy(world, workload, choose([State.RUNNING, State.STOPPED]))
    return deploy(world, workload)


@operation(weight=12)
def write(world: World, choose: Choices) -> bool:
    replicas = world.replicas()
    workload = choose([workload for workload in _existing(world) if replicas[workload]])
    return world.write(workload, choose(replicas[workload]))


@operation(weight=3)
def run_profile(world: World, choose: Choices) -> bool:
    """Write through a service of a disabled Compose profile."""
    only_if(world.healthy)
    project = choose([each for each in world.available(State.RUNNING) if isinstance(each, Project)])
    record = world.new_record(project, project.dumps)
    found = world.require(lambda: project.run_tool(record))
    project.dumps.records[record] = 0
    project.dumps.check(f"the tool of {project.name}", found)
    return True


@operation(weight=6)
def stop(world: World, choose: Choices) -> bool:
    return stop_workload(world, choose(world.available(State.RUNNING)))


def stop_workload(world: World, workload: Workload) -> bool:
    workload.state = State.STOPPED
    workload.rollback_version = None
    return world.change(workload, workload.stop)


@operation(weight=7)
def start(world: World, choose: Choices) -> bool:
    workload = choose(world.available(State.STOPPED))
    workload.state = State.RUNNING
    return world.change(workload, workload.start)


@operation(weight=6)
def update(world: World, choose: Choices) -> bool:
    workload = choose(world.available(State.RUNNING))
    workload.rollback_version = None
    if world.healthy and isinstance(workload, Service):
        # Only a version that all replicas ran is a rollback target.
        world.require(workload.wait_for_rollout)
        workload.rollback_version = workload.version
    workload.version += 1
    return world.change(workload, workload.update, replaces=True)


def _services(world: World) -> list[Service]:
    return [each for each in world.available(State.RUNNING) if isinstance(each, Service)]


@operation(weight=5)
def roll_back(world: World, choose: Choices) -> bool:
    # A rollback is not idempotent, so `recover` could not repeat it.
    only_if(world.healthy)
    service = choose([each for each in _services(world) if each.rollback_version is not None])
    assert service.rollback_version is not None
    service.version, service.rollback_version = service.rollback_version, None
    return world.change(service, service.roll_back, replaces=True)


@operation(weight=1)
def rotate_secret(world: World, choose: Choices) -> bool:
    service = choose(_services(world))
    service.rollback_version = None
    return world.change(service, service.rotate_secret, replaces=True)


@operation(weight=4)
def scale(world: World, choose: Choices) -> bool:
    workload = choose([each for each in world.available(State.RUNNING) if each.scalable])
    workload.replicas = choose([count for count in (1, 2, 3) if count != workload.replicas])
    workload.rollback_version = None
    return world.change(workload, workload.scale)


@operation(weight=3)
def recreate(world: World, choose: Choices) -> bool:
    workload = choose(world.available(State.RUNNING))
    workload.rollback_version = None
    return world.change(workload, workload.recreate, replaces=True)


@operation(weight=3)
def remove(world: World, choose: Choices) -> bool:
    workload = choose(world.available(State.RUNNING, State.STOPPED))
    workload.state = State.REMOVED
    workload.rollback_version = None
    workload.record_removal()
    return world.change(workload, workload.remove)


@operation(weight=2)
def delete(world: World, choose: Choices) -> bool:
    workload = choose(world.available(State.RUNNING, State.STOPPED))
    workload.state = State.REMOVED
    workload.rollback_version = None
    workload.record_deletion()
    return world.change(workload, workload.delete)
