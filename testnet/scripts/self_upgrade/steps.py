"""Starts upgrades, and observes them through the API and the process table."""

import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from ..cluster import Cluster
from ..common import Arg, Failure, expect, run, wait_until
from ..common.hosts import Host, wait_for_members
from ..frameworks.wire import Json
from ..operations.steps import on
from ..release.binary import Build
from ..volumes.steps import BUSYBOX, RUN

TIMEOUT = 180
UPGRADE_TIMEOUT = 480
UPGRADE = ["upgrade", "--trial=5s"]
DAEMONS = "starling-(net|drain|mirror|keeper)"


def eventually(what: str, actual: Callable[[], object], expected: object) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT)


def install(host: Host, program: Path) -> None:
    """Replace the installed program, as a package would."""
    host.binary.unlink(missing_ok=True)
    host.binary.hardlink_to(program)


def upgrade_by_hand(host: Host, program: Path) -> None:
    install(host, program)
    host.cli("down")
    host.up()
    expect("the agent runs the new program", runs(host, agent_pid(host), program), True)


def upgrade(host: Host, *args: Arg) -> Json:
    return dict(json.loads(host.cli(*UPGRADE, *args, "--json", timeout=UPGRADE_TIMEOUT).stdout))


def progress(host: Host, seen_by: Host | None = None) -> Json:
    nodes = (seen_by or host).read("upgrade")["nodes"]
    return next(dict(node) for node in nodes if node["name"] == host.name)


def wait_for_state(hosts: Sequence[Host], *states: str) -> str:
    """Wait until the hosts agree on one of these states, and return it."""

    def agreed() -> str:
        seen = [str(host.read("upgrade")["state"]) for host in hosts]
        expect(f"agreement in {seen}", len(set(seen)) == 1 and seen[0] in states, True)
        return seen[0]

    return wait_until(f"the upgrade to be {' or '.join(states)}", agreed, UPGRADE_TIMEOUT)


def pids(host: Host, *pattern: str) -> list[str]:
    return run(*host.prefix, "pgrep", *pattern, check=False).stdout.split()


def agent_pid(host: Host) -> str:
    return str(host.read("status")["pid"])


def executable(host: Host, pid: str) -> str:
    """Return the device and inode of the file that a process runs."""
    return run("stat", "-Lc", "%d:%i", host.path(Path("/proc", pid, "exe"))).stdout


def runs(host: Host, pid: str, program: Path) -> bool:
    return executable(host, pid) == run("stat", "-c", "%d:%i", program).stdout


def old_processes(host: Host, names: str = DAEMONS) -> list[str]:
    """Return the processes that run another file than the agent."""
    own = executable(host, agent_pid(host))
    old = []
    for pid in pids(host, "--exact", names):
        try:
            if executable(host, pid) != own:
                old.append(pid)
        except Failure:
            # One that has exited since it was listed runs no file.
            if host.path(Path("/proc", pid, "exe")).exists():
                raise
    return old


def wait_for_trial(host: Host, build: Build) -> str:
    """Wait until the candidate answers, and return the pid of its guard."""

    def guards() -> list[str]:
        expect("build", Build(**progress(host)["build"]), build)
        return pids(host, "--full", "upgrade-guard$")

    return wait_until(f"the trial on {host.name}", guards, UPGRADE_TIMEOUT, interval=0.1)[0]


def expect_build(hosts: Sequence[Host], build: Build) -> None:
    """Each agent and each installed program must report this build."""

    def running(host: Host) -> Build:
        return Build(**progress(host)["build"])

    for host in hosts:
        eventually(f"the build of {host.name}", partial(running, host), build)
        expect(f"`version` on {host.name}", Build(**host.json("version")), build)


def expect_no_old_daemons(hosts: Sequence[Host]) -> None:
    def old(host: Host) -> list[str]:
        return [*progress(host)["old_daemons"], *old_processes(host)]

    for host in hosts:
        eventually(f"the old daemons of {host.name}", partial(old, host), [])


def expect_working(cluster: Cluster) -> None:
    """Each node must run a new container that another node submits."""
    wait_for_members(cluster.hosts)
    for index, host in enumerate(cluster.hosts):
        cluster.hosts[index - 1].cli(*RUN, "--rm", *on(host), BUSYBOX, "true", timeout=TIMEOUT)


def start_idle(cluster: Cluster, kind: str = BUSYBOX) -> list[list[str]]:
    """Start a task on each host from an image, or with `--exec`. Return their pids."""
    command = ["run"] if kind == "--exec" else [*RUN, "--init"]
    cluster.first.cli(*command, "-d", "--name=idle", "--global", kind, "sleep", "2d")
    wait_until("a task on each host", lambda: all(idle_pids(cluster)), TIMEOUT)
    return idle_pids(cluster)


def idle_pids(cluster: Cluster) -> list[list[str]]:
    return [host.processes("sleep", "2d") for host in cluster.hosts]
