"""Commands that may delete only what nothing uses. Any host runs them, also an isolated one."""

from functools import partial

from ..clients import Clients
from ..world import World
from .registry import Choices, operation


def _clients(world: World, choose: Choices) -> Clients:
    if world.healthy:
        world.synchronize()
    return world.clients[choose(world.cluster.powered)]


@operation(weight=5)
def prune(world: World, choose: Choices) -> bool:
    clients = _clients(world, choose)
    for workload in world.workloads:
        for volume in workload.volumes:
            if volume.unused:
                volume.delete()
    native = partial(clients.starling, "volume", "prune", "--force", "--all", "--all-nodes")
    docker = partial(clients.docker, "volume", "prune", "--force", "--all")
    return world.attempt(choose([native, native, docker]))


@operation(weight=4)
def collect(world: World, choose: Choices) -> bool:
    """Collect images and shipped files now. The agent's own collector would wait ten minutes."""
    clients = _clients(world, choose)
    flags = choose([["--force"], ["--force", "--all"]])
    if choose([False, False, True]):
        return world.attempt(lambda: clients.docker("image", "prune", *flags))
    return world.attempt(lambda: clients.starling("image", "prune", "--all-nodes", *flags))


@operation(weight=3)
def remove_volume(world: World, choose: Choices) -> bool:
    """Try to remove any named volume. The cluster must keep one that is in use."""
    name, volume = choose(
        [(each.name, each) for each in world.volumes if each.name and each.records]
    )
    clients = _clients(world, choose)
    if volume.unused:
        volume.delete()
    return world.attempt(lambda: clients.starling("volume", "rm", "--all-nodes", name))


@operation(weight=2)
def remove_secrets(world: World, choose: Choices) -> bool:
    """Try to remove every secret. One that was still needed fails a later start."""
    clients = _clients(world, choose)
    secrets = world.require(lambda: clients.query("secret", "ls"))["items"]
    commands = [partial(clients.starling, "secret", "rm", secret["name"]) for secret in secrets]
    return sum(map(world.attempt, commands)) > 0
