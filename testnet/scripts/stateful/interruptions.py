"""Interrupts a command at a fixed point: restic has done its work, and the agent does not know."""

import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from enum import Enum
from pathlib import Path

from ..backups.machines import restic_replaced
from ..common import Arg, run, wait_until
from ..common.hosts import Host, wait_for_members
from .clients import Clients
from .model import Violation
from .world import World

# Shell patterns for restic's arguments.
SAVES_DATA = "backup*--tag=source=*"
RESTORES_DATA = "restore*--target*"

# Only the records of a volume stop it, not the files of a project.
SCRIPT = """#!/bin/sh
case "$*" in {pattern}) ;; *) exec {directory}/restic "$@";; esac
{directory}/restic "$@" || exit
[ -e records ] || exit 0
touch {directory}/arrived
while [ -e {directory}/script ]; do sleep 0.1; done
exit 1
"""


class Fault(Enum):
    KILL_CLIENT = "the client is killed"
    KILL_AGENT = "the agent is killed"
    POWER_CUT = "the power is cut"


def interrupt(
    world: World, clients: Clients, args: Sequence[Arg], *, host: Host, pattern: str, fault: Fault
) -> None:
    """Run `starling ARGS` until restic has run on `host`, inject the fault, and restart `host`."""
    directory = Path(tempfile.mkdtemp(dir=host.directory))
    script, arrived, output = (directory / name for name in ("script", "arrived", "output"))
    shutil.copy("/usr/bin/restic", directory)
    script.write_text(SCRIPT.format(pattern=pattern, directory=directory))
    script.chmod(0o755)
    with ExitStack() as cleanup:
        cleanup.callback(script.unlink)
        with restic_replaced(host, script):
            command = cleanup.enter_context(clients.background(args, output))
            world.wait("restic", lambda: arrived.exists() or command.poll() is not None)
        if not arrived.exists():
            raise Violation(f"the command ended before restic ran: {output.read_text()}")
        world.log(f"restic has run on {host.name}, and {fault.value}")
        _inject(fault, host, command)
        world.wait("the interrupted command to end", lambda: command.poll() is not None)
        world.log(f"it printed: {' '.join(output.read_text().split())[-300:]}")
        # Another node may repeat a backup whose coordinator died.
        if command.returncode == 0 and pattern != SAVES_DATA:
            raise Violation("the interrupted command reported success")
    world.require(lambda: wait_for_members(world.cluster.hosts))


def _inject(fault: Fault, host: Host, command: subprocess.Popen[bytes]) -> None:
    match fault:
        case Fault.KILL_CLIENT:
            command.kill()
        case Fault.KILL_AGENT:
            pid = str(host.read("status")["pid"])
            run(*host.prefix, "kill", "-KILL", pid)
            wait_until("the agent to exit", lambda: not host.path(Path("/proc", pid)).exists())
            host.up()
        case Fault.POWER_CUT:
            host.power_off()
            host.boot()
