"""Faults of hosts and links. Each lasts until `recover`, so other operations run during it."""

import shutil

from ...common.hosts import partitioned
from ..store import records_on
from ..world import World
from .registry import Choices, only_if, operation
from .volumes import start_move

# Nodes place an unreachable node's tasks again after 5 s.
FAILOVER = 7


@operation(weight=2)
def power_cut(world: World, choose: Choices) -> bool:
    only_if(world.all_powered)
    host = choose(world.cluster.hosts)
    world.log(f"{host.name} loses power")
    host.power_off()
    world.watch(choose([0.1, 0.1, FAILOVER]))
    return True


@operation(weight=2)
def partition(world: World, choose: Choices) -> bool:
    only_if(world.healthy)
    world.synchronize()
    return _isolate(world, choose)


def _isolate(world: World, choose: Choices) -> bool:
    host = world.isolated = choose(world.cluster.hosts)
    world.log(f"{host.name} is partitioned from the others")
    world.partition.enter_context(partitioned(host))
    world.watch(choose([0.1, 0.1, FAILOVER]))
    return True


@operation(weight=1)
def interrupt_move(world: World, choose: Choices) -> bool:
    return bool(start_move(world, choose)) and choose([power_cut, _isolate])(world, choose)


@operation(weight=1)
def back_up_node(world: World, choose: Choices) -> bool:
    host = choose(world.cluster.powered)
    new = world.node_backup(host).with_suffix(".new")
    world.log(f"{host.name}$ starling backup {host.name}.tar")
    world.require(lambda: host.cli("backup", new))
    new.replace(world.node_backup(host))
    return True


@operation(weight=1)
def restore_node(world: World, choose: Choices) -> bool:
    """Destroy a host's disk and restore its last backup, which has no volumes."""
    only_if(world.healthy)
    world.synchronize()
    host = world.restored = choose(world.cluster.hosts)
    lost = set(world.volumes_on(host, "current"))
    host.power_off()
    host.power_on()
    world.destroyed = records_on(host)
    world.log(f"{host.name} loses its disk, with {sorted(lost)}")
    shutil.rmtree(host.path(host.data))
    world.log(f"{host.name}$ starling restore {host.name}.tar && starling up")
    host.cli("restore", world.node_backup(host))
    host.up()
    # Without its image, a service could not even start on an empty volume.
    for workload in world.workloads:
        world.require(workload.load_images)
    world.synchronize()
    world.wait(
        f"{host.name} to list {sorted(lost)} as missing",
        lambda: lost.isdisjoint(world.volumes_on(host, "current")),
    )
    world.synchronize()
    # A backup omits the certificate of the Kubernetes listener.
    world.require(world.clients[host].configure_kubectl)
    return True


@operation(weight=12)
def recover(world: World, _: Choices) -> bool:
    only_if(not world.healthy)
    world.recover()
    return True
