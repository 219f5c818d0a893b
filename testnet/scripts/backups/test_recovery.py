"""Restoring a cluster onto one host from a partial backup, or after a failed attempt."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from ..common import wait_until
from ..compose.steps import error_of
from ..data.steps import expect_output, expect_rows, start_database
from ..volumes.steps import eventually, expect_error, record, start_service
from ..volumes.tree import MIB
from .machines import destroy, replace_hosts
from .repositories import (
    flip_a_byte,
    initialized,
    nas_repository,
    path_repository,
    s3_repository,
    sftp_repository,
)
from .steps import back_up, configure, new_volume, restore_cluster, start_db

pytestmark = pytest.mark.destroys_cluster


def test_partial_backup_starts_no_job_without_its_data(cluster):
    # The node with the lowest id coordinates backups.
    lost, survivor = sorted(cluster.hosts, key=lambda host: host.json("status")["node"])
    repository = cluster.cleanup.enter_context(sftp_repository(cluster.scratch))
    configure(survivor, initialized(repository))
    start_database(cluster, survivor)
    start_database(cluster, lost, name="distant", volume="lost")
    complete = back_up(survivor)["id"]
    survivor.cli("exec", "db", "sh", "-ec", record("rows", "new"))
    destroy(lost)
    partial = back_up(survivor, "partial")["id"]

    replace_hosts(cluster, 1)
    expect_error(cluster.first, "ambiguous", "backup", "restore", *repository.flags)
    assert "distant" in str(restore_cluster(cluster.first, repository, partial)["stopped"])
    expect_rows(cluster, "old new")
    assert cluster.first.running_on("distant") == []
    cluster.first.cli("backup", "restore", complete, "--volume=lost", *repository.flags)
    cluster.first.cli("start", "distant")
    expect_rows(cluster, task="distant")


def test_stuck_update_returns_as_the_version_that_served(cluster, repository):
    flags = ["-e", "VERSION=good", "--health-cmd=[ $VERSION = good ]", "--health-interval=200ms"]
    start_service(cluster, "web", *flags, "--health-retries=1", replicas=2)
    eventually("two replicas", lambda: len(cluster.first.running_on("web")), 2)
    cluster.first.cli("update", "-d", "web", "-e", "VERSION=broken")
    wait_until("a stuck update", lambda: cluster.first.listed("jobs")[0]["updating"].get("stuck"))
    assert "web" in str(back_up(cluster.first)["omitted"])
    disk = shutil.copytree(repository.files, cluster.scratch / "external-disk")
    replace_hosts(cluster, 1)
    restore_cluster(cluster.first, replace(repository, url=str(disk)))
    expect_output(cluster.first, "web.1", "echo $VERSION", "good")


def test_replicated_volume_from_a_disk_at_another_path(cluster, repository):
    n1, n2 = cluster.hosts
    n1.cli("volume", "create", "ledger", "--node", n2.name, "--copies=2", "--size=128M")
    start_db(cluster, n2)
    n1.cli("exec", "db", "sh", "-ec", record("rows", "old"))
    back_up(n1)
    disk = shutil.copytree(repository.files, cluster.scratch / "external-disk")
    replace_hosts(cluster, 1)
    restore_cluster(cluster.first, replace(repository, url=str(disk)))
    expect_rows(cluster)


def test_restore_can_be_repeated_after_a_wrong_password_and_a_power_cut(cluster):
    n1, n2 = cluster.hosts
    repository = cluster.cleanup.enter_context(s3_repository(cluster.scratch))
    configure(n1, initialized(repository))
    for host, volume in ((n1, "other"), (n2, "ledger")):
        (new_volume(cluster, host, volume) / "large").write_bytes(os.urandom(16 * MIB))
    start_db(cluster, n2)
    back_up(n1)
    replace_hosts(cluster, 1)
    host = cluster.first

    wrong = replace(repository, password_file=path_repository(host).password_file)
    assert host.cli("backup", "restore", *wrong.flags, check=False).returncode != 0

    host.limit_download("32mbit")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(restore_cluster, host, repository)
        wait_until("the second volume", lambda: host.received_bytes() > 24 * MIB, interval=0.2)
        host.power_off()
    host.boot()
    assert host.items("ps", "-a") == []

    restore_cluster(host, repository)
    expect_rows(cluster)
    assert [file.stat().st_size for file in host.find("large")] == [16 * MIB] * 2


def test_damaged_backup_names_an_earlier_one(cluster):
    n1, repository = cluster.first, nas_repository(cluster.scratch)
    configure(n1, repository)
    start_database(cluster, n1)
    earlier = back_up(n1)["id"]
    n1.cli("exec", "db", "dd", "if=/dev/urandom", "of=/data/large", "bs=1M", "count=8")
    back_up(n1)
    flip_a_byte(repository.packs()[-1])
    replace_hosts(cluster, 1)
    failed = cluster.first.cli("backup", "restore", *repository.flags, "--json", check=False)
    assert earlier in error_of(failed)["hint"]
    restore_cluster(cluster.first, repository, earlier)
    expect_rows(cluster)
