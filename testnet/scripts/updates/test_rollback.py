"""Checkpoints, and rollbacks of code and data."""

from ..common import wait_until
from ..compose.steps import error_of
from ..hardware import disk_filled
from ..projects.steps import project_volume
from ..replication.steps import Volume
from .steps import define, open_shop, state


def checkpoints(host, volume):
    return {
        item["name"]: item["nodes"] for item in host.items("volume", "checkpoint", "ls", volume)
    }


def test_rollback_with_data_works_after_a_failover_and_can_be_undone(cluster):
    project = open_shop(cluster, "shop")
    define(project, 2, "echo mangled >/data/orders; sync -f /data; httpd")
    project.up()
    volume = project_volume(cluster, project)
    roles = volume.wait_healthy()
    holders = sorted([roles.primary.name, roles.replica.name])
    assert checkpoints(roles.spare, volume.name) == {"revision-1": holders}
    roles.primary.power_off()
    assert state(roles.spare) == ["2", "2", "mangled"]

    rollback = ["compose", "-p", project.name, "rollback", "--with-data"]
    assert error_of(roles.spare.cli("--json", *rollback, check=False))["code"] == "not_confirmed"
    assert state(roles.spare) == ["2", "2", "mangled"]
    roles.spare.cli(*rollback, "--yes", timeout=200)
    assert state(roles.spare) == ["1", "1", "first"]

    # The copy that has missed the rollback still has the first checkpoint.
    roles.primary.boot()
    volume.wait_healthy()
    roles.primary.cli(*rollback, "--yes", "2", timeout=200)
    assert state(roles.spare) == ["2", "2", "mangled"]
    roles.spare.cli("volume", "checkpoint", "rm", volume.name, "revision-1")
    refusal = error_of(roles.spare.cli("--json", *rollback, "--yes", "1", check=False))
    assert (refusal["code"], state(roles.spare)[0]) == ("checkpoint_refused", "2")


def test_checkpoints_by_hand_are_restored_and_expire(cluster):
    host, volume = cluster.first, Volume(cluster, "manual")
    volume.create(host)
    files, command = volume.files(host), ["volume", "checkpoint"]
    wait_until("the mount", files.exists)
    (files / "row").write_text("old")
    host.cli(*command, "create", volume.name, "before")
    host.cli(*command, "create", volume.name, "brief", "--keep=3s")
    third = host.cli("--json", *command, "create", volume.name, check=False)
    assert error_of(third)["code"] == "checkpoint_refused"
    (files / "row").write_text("new")
    host.cli("volume", "update", volume.name, "--size=128M")

    for name, content in [("before", "old"), ("before-restore", "new")]:
        cluster.hosts[2].cli(*command, "restore", "--yes", volume.name, name)
        wait_until("the mount", (files / "row").exists)
        assert (files / "row").read_text() == content
    wait_until("the expiry", lambda: "brief" not in checkpoints(host, volume.name))
    host.cli("volume", "verify", volume.name)


def test_full_disk_ends_the_checkpoint_and_fails_no_write(cluster):
    project = open_shop(cluster, "full")
    volume = project_volume(cluster, project)
    primary = volume.wait_healthy().primary
    overwrite = "dd if=/dev/urandom of=/data/table bs=1M count=96 conv=fsync,notrunc"
    project.sh("app", overwrite)
    primary.cli("volume", "checkpoint", "create", volume.name, "doomed")
    with disk_filled(primary):
        project.sh("app", overwrite)
        assert primary.name not in checkpoints(primary, volume.name)["doomed"]
        define(project, 2)
        assert project.error("compose", "up", "-d", "--guard")["code"] == "cannot_guard"
    assert state(primary) == ["1", "1", "first"]
