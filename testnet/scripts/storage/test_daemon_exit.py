"""The kernel unmounts the volumes of a mirror daemon that is the last of its mount namespace."""

import os
import signal
from pathlib import Path

import pytest

from ..common import Failure, run, wait_until
from ..replication.steps import MIRROR, Volume


def _processes(namespace):
    """Return the name of each process in this mount namespace, by its id on this machine."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if (process / "ns/mnt").readlink() == namespace:
                found[int(process.name)] = (process / "comm").read_text().strip()
        except OSError:
            continue
    return found


def _has_exited(pid):
    states = run("ps", "-L", "-o", "state=", "-p", str(pid), check=False).stdout.split()
    return states in ([], ["Z"])


def _abort(connection, directory):
    """End a FUSE connection, so that a hung daemon does not outlive the test."""
    directory.mkdir()
    run("mount", "-t", "fusectl", "fusectl", directory)
    (directory / connection / "abort").write_text("1")


@pytest.mark.fresh_cluster
def test_killed_daemon_exits(cluster):
    n1, volume = cluster.first, Volume(cluster)
    n1.cli("down")
    run(*n1.prefix, "unshare", "--mount", n1.binary, "up", "--mdns=false", env=n1.env)
    agent = n1.path(Path("/proc", str(n1.read("status")["pid"])))
    namespace = (agent / "ns/mnt").readlink()
    assert namespace != n1.path(Path("/proc/1/ns/mnt")).readlink()
    cluster.recover()
    roles = volume.create(n1)
    files = agent / "root" / volume.files(n1).relative_to(n1.path(Path("/")))
    wait_until("the mount", files.exists)

    mounts = [line.split() for line in (agent / "mounts").read_text().splitlines()]
    (device,) = (mount[0] for mount in mounts if "/.mirror-" in mount[1])
    backing = run("losetup", "--noheadings", "--output=BACK-MAJ:MIN", device).stdout
    # The unmount must write this back, through the daemon.
    (files / "unsynced").write_text("lost")
    processes = _processes(namespace)
    (daemon,) = (pid for pid, name in processes.items() if name == MIRROR)
    for pid in processes.keys() - {daemon}:
        os.kill(pid, signal.SIGKILL)
    wait_until("the daemon to be alone", lambda: list(_processes(namespace)) == [daemon])
    # On one core, the thread that closes the files is usually also the one that unmounts.
    run(
        "taskset",
        "--all-tasks",
        "--cpu-list",
        "--pid",
        str(min(os.sched_getaffinity(0))),
        str(daemon),
    )
    os.kill(daemon, signal.SIGKILL)
    try:
        wait_until("the daemon to exit", lambda: _has_exited(daemon), 10)
    except Failure:
        _abort(backing.split(":")[1].strip(), cluster.scratch / "fusectl")
        raise
    n1.up()
    assert volume.wait_healthy().primary in (n1, roles.replica)
