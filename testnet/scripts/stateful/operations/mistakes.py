"""Commands that are typed on the wrong node or in the wrong directory. None may cost a record."""

import json
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

from ...common import Arg, Failure
from ...common.hosts import partitioned
from ..front_ends.compose import Project, StarlingCompose
from ..store import RECORDS
from ..workload import State
from ..world import PATIENCE, World
from .faults import FAILOVER
from .registry import MISTAKES, Choices, only_if, operation


def _starling_projects(world: World) -> list[StarlingCompose]:
    only_if(world.healthy)
    return [each for each in world.available(State.RUNNING) if isinstance(each, StarlingCompose)]


def _same_name(world: World, project: Project) -> Path:
    """Return a new path whose last part is the project's name."""
    return Path(mkdtemp(dir=world.projects)) / project.name


@operation(weight=2, group=MISTAKES)
def commands_in_partition(world: World, choose: Choices) -> bool:
    """Any node of the majority may change a project with copies, and the isolated one may not."""
    project = choose([each for each in _starling_projects(world) if each.copies > 1])
    world.synchronize()
    host = world.isolated = choose(world.cluster.hosts)
    world.log(f"{host.name} is partitioned from the others")
    world.partition.enter_context(partitioned(host))
    world.watch(choose([0.1, FAILOVER]))
    compose: list[Arg] = ["compose", "-f", project.file]
    commands: list[list[Arg]] = [
        [*compose, "up", "-d", "--copies=1"],
        [*compose, "up", "-d", "--force-recreate"],
        [*compose, "restart"],
        [*compose, "down", "-v"],
        ["stop", f"{project.name}-db"],
    ]
    first = choose(range(len(commands)))
    for command in commands[first:] + commands[:first]:
        world.clients[host].refused("no_majority", *command)
    other = world.clients[choose([each for each in world.cluster.hosts if each is not host])]
    return world.begin(project, partial(other.starling, "restart", f"{project.name}-db"), PATIENCE)


@operation(weight=2, group=MISTAKES)
def unrelated_checkout(world: World, choose: Choices) -> bool:
    """Another application is in a directory with a project's name."""
    only_if(world.healthy)
    project = choose([each for each in world.available(State.RUNNING) if isinstance(each, Project)])
    world.synchronize()
    file = _same_name(world, project) / "compose.yaml"
    file.parent.mkdir()
    db = {"image": project.load_image(), "volumes": ["data:/other"]}
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"data": {}}}))
    clients = world.clients[choose(world.cluster.hosts)]
    for command in (["up", "-d"], ["down", "-v"]):
        clients.refused("other_checkout", "compose", "-f", file, *command)
    return True


@operation(weight=2, group=MISTAKES)
def old_checkout(world: World, choose: Choices) -> bool:
    """A checkout has an outdated copy of the records. Its `up` may fail."""
    project = choose([each for each in _starling_projects(world) if "seeded" in each.features])
    directory = shutil.copytree(project.directory, _same_name(world, project))
    (directory / "seed" / RECORDS).write_text("outdated")
    file = directory / project.file.name
    world.attempt(partial(project.clients.operator, "compose", "-f", file, "up", "-d"))
    world.check_replicas()
    return True


# None of them deletes data, so the model does not change.
COMMANDS = (
    ["rollback"],
    ["up", "-d"],
    ["rollback", "1"],
    ["up", "-d", "--force", "--force-recreate"],
    ["history"],
    ["restart"],
    ["stop"],
    ["config", "--deployed"],
    ["start"],
    ["kill"],
    ["down"],
)


@operation(weight=8, group=MISTAKES)
def commands_from_anywhere(world: World, choose: Choices) -> bool:
    """Someone else types two commands, also during a fault. The owner then deploys again."""
    only_if(not world.restored)
    running = world.available(State.RUNNING)
    project = choose([each for each in running if isinstance(each, StarlingCompose)])
    clients = world.clients[choose(world.cluster.powered)]
    # After a local `up`, only that node could convert a remote operator's paths back.
    local = clients.operator if "seeded" in project.features else clients.starling
    client = choose([local, clients.operator, clients.deployer])
    directory = project.directory
    if choose([False, True]):
        directory = shutil.copytree(directory, _same_name(world, project))
    commands = [choose(COMMANDS), choose(COMMANDS)]

    def type_and_deploy() -> None:
        while commands:
            with suppress(Failure):
                client("compose", "-f", directory / project.file.name, *commands.pop(0))
        project.reassert()

    return world.change(project, type_and_deploy)
