"""`volume repair` recovers a file system that the check before a mount rejects."""

import errno
import os
from pathlib import Path

from ..common import run, wait_until
from ..replication.steps import TIMEOUT, Volume, rescued, serve
from ..volumes.steps import BUSYBOX, RUN, create_volume, daemon, eventually, expect_error
from .steps import GIB, MIB, allocated_bytes, free_bytes

# `e2fsck -p` checks a file system in state 2, and refuses to reconnect an inode without a name.
DAMAGE = "unlink /data/victim\nset_super_value state 2\n"


def _damage(volume, primary, commands=DAMAGE):
    """Write to the unmounted device, so that all copies get valid checksums for the damage."""
    name = volume.files(primary).parent.name
    mounts = [
        line.split() for line in primary.path(Path("/proc/1/mounts")).read_text().splitlines()
    ]
    ((device, point),) = (mount[:2] for mount in mounts if mount[1].endswith(name))
    # The agent would mount it again. Its daemon goes on serving the device while that is open.
    primary.cli("down")
    with Path(device).open("rb"):
        run(*primary.prefix, "umount", point)
        run("debugfs", "-w", "-f", "-", device, stdin=commands)
    primary.up()


def _advice(volume, host):
    """`status` lists these problems once they have lasted for a while."""
    problems = volume.view(host)["replication"]["problems"]
    return [problem for problem in problems if f"starling volume repair {volume.name}" in problem]


def test_repair_mounts_a_damaged_volume_and_keeps_its_old_state(cluster):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1, size="1G")
    service = serve(volume, n1)
    service.shell(n1, "echo victim >/data/victim")
    n1.cli("rm", service.name)
    eventually("the task to end", lambda: n1.processes("sleep", "1d"), [])
    _damage(volume, n1)
    # It may report that the task cannot start.
    flags = ["-d", "--name", service.name, "--replicas=1", "-v", "data:/data"]
    n1.cli(*RUN, *flags, BUSYBOX, *daemon(), check=False)
    wait_until("the advice to repair", lambda: _advice(volume, roles.spare), TIMEOUT)
    assert n1.running_on(service.name) == []

    roles.spare.cli("volume", "repair", volume.name)
    primary = volume.wait_healthy().primary
    service.expect_on(primary)
    eventually("the advice", lambda: _advice(volume, roles.spare), [])
    primary.cli("volume", "verify", volume.name)
    found = (volume.files(primary).parent / "lost+found").iterdir()
    assert [file.read_text() for file in found] == ["victim\n"]
    saved = volume.image(primary).with_name("before-repair")
    assert allocated_bytes(primary, saved) < GIB // 4
    assert "/rows" in run("debugfs", "-R", "ls -p /data", primary.path(saved)).stdout
    assert run("e2fsck", "-fn", primary.path(saved), check=False).returncode == 4


def test_damage_that_the_kernel_finds_is_repaired_on_a_nearly_full_disk(cluster):
    n1, volume = cluster.first, Volume(cluster)
    volume.create(n1, size="256M")
    files = volume.files(n1)
    (files / "directory").mkdir()
    (files / "directory/file").write_text("nameless\n")
    (files / "kept").write_bytes(b"x" * 100 * MIB)
    _damage(volume, n1, "clri /data/directory\n")
    volume.wait_healthy()
    # The kernel must meet the damage, so `ls` may not fail for lack of a mount.
    wait_until("the mount", (files / "kept").exists, TIMEOUT)
    listing = run("ls", files / "directory", check=False, env={"LC_ALL": "C"})
    assert os.strerror(errno.EUCLEAN) in listing.stderr
    wait_until("the advice to repair", lambda: _advice(volume, n1), TIMEOUT)

    ballast = n1.path(n1.disk) / "ballast"
    run("fallocate", "--length", str(free_bytes(n1) - 100 * MIB), ballast)
    try:
        expect_error(n1, "not_repaired", "volume", "repair", volume.name)
        n1.cli("volume", "repair", "--force", volume.name)
    finally:
        ballast.unlink()
    files = volume.files(volume.wait_healthy().primary)
    assert (files / "kept").stat().st_size == 100 * MIB
    assert [file.read_text() for file in (files.parent / "lost+found").iterdir()] == ["nameless\n"]


def test_repair_restarts_the_tasks_of_a_sound_volume(cluster):
    n1, volume = cluster.first, Volume(cluster)
    volume.create(n1)
    service = serve(volume, n1)
    task = service.task(n1)
    service.shell(n1, "echo kept >/data/unsynced")
    n1.cli("volume", "repair", volume.name)
    service.expect_on(n1)
    assert service.task(n1) != task
    assert service.shell(n1, "cat /data/unsynced") == "kept\n"
    with rescued(n1, volume.image(n1).with_name("before-repair")) as files:
        assert (files / "unsynced").read_text() == "kept\n"

    expect_error(n1, "no_such_volume", "volume", "repair", "missing")
    create_volume(cluster, "plain", n1)
    assert n1.cli("volume", "repair", "plain", check=False).returncode != 0
