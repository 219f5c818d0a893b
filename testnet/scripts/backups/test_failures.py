"""Failed and partial backups, and their warnings in `status`."""

import os

from ..common import run, wait_until
from ..compose.steps import cut_power, error_of
from ..data.steps import isolated, on
from ..volumes.steps import BUSYBOX, RUN, TIMEOUT, daemon, expect_error
from ..volumes.tree import MIB
from .machines import restic_replaced
from .repositories import initialized, path_repository, quick_repository
from .steps import back_up, backup_ids, configure, expect_warning, new_volume, restore_copy


def test_missing_restic(cluster):
    n1, n2 = cluster.hosts
    repository = quick_repository(n1)
    with restic_replaced(n1, None):
        command = ["backup", "configure", repository.url, *repository.access, "--json"]
        error = error_of(n1.cli(*command, check=False))
    assert error["code"] == "no_restic"
    assert "install" in str(error)

    configure(n1, repository)
    new_volume(cluster, n2)
    with restic_replaced(n2, None):
        failures = str(back_up(n1, "partial")["failures"])
    assert "restic" in failures
    assert n2.name in failures


def test_failure_warns_until_a_backup_succeeds(cluster, repository):
    n1 = cluster.first
    unplugged = repository.files.rename(repository.files.with_name("unplugged"))
    expect_error(n1, "backup_failed", "backup", "run")
    assert not repository.files.exists()
    expect_warning(cluster, shown=True)
    n1.cli("down")
    cluster.recover()
    expect_warning(cluster, shown=True)

    unplugged.rename(repository.files)
    back_up(n1)
    expect_warning(cluster, shown=False)


def test_unreachable_node_makes_it_partial(cluster, repository):
    n1, n2 = cluster.hosts
    new_volume(cluster, n1, "near")
    new_volume(cluster, n2, "distant")
    cut_power(n2)
    report = back_up(n1, "partial")
    assert report["volumes"] == ["near"]
    assert "distant" in str(report["failures"])
    expect_warning(cluster, shown=True)
    assert (restore_copy(cluster, "near", report["id"]) / "rows").read_text() == "old"


def test_written_diverged_copy_makes_it_partial(cluster, repository):
    n1, n2 = cluster.hosts
    with isolated(cluster, n2):
        for host in (n1, n2):
            # It is accepted, but not replicated.
            flags = ["-d", "--name", host.name, "--replicas=1", "-v", "photos:/data", *on(host)]
            # Otherwise only one side would create the volume.
            flags.append("--on-loss=replace")
            assert host.cli(*RUN, *flags, BUSYBOX, *daemon(), check=False).returncode in (0, 3)
            wait_until("the task", lambda host=host: host.running_on(host.name), TIMEOUT)

    def diverged():
        copies = cluster.volumes()["photos"]["copies"]
        return [copy["node"] for copy in copies if copy["state"] == "diverged"]

    wait_until("a copy to diverge", diverged, TIMEOUT)
    (failure,) = back_up(n1, "partial")["failures"]
    assert "photos" in failure
    n1.cli("stop", *diverged())
    assert back_up(n1)["volumes"] == ["photos"]


def test_full_repository_keeps_the_last_backup(cluster):
    n1 = cluster.first
    repository = path_repository(n1)
    repository.files.mkdir()
    run(*n1.prefix, "mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", repository.url)
    configure(n1, initialized(repository), "--keep-last=1")
    files = new_volume(cluster, n1)
    good = back_up(n1)["id"]

    (files / "large").write_bytes(os.urandom(32 * MIB))
    assert n1.cli("backup", "run", check=False, timeout=300).returncode != 0
    expect_warning(cluster, shown=True)
    assert good in backup_ids(n1)
    assert os.listdir(restore_copy(cluster, "ledger", good)) == ["rows"]
