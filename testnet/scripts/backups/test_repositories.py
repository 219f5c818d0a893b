"""Each kind of repository, its credentials, and damage to it."""

from dataclasses import replace
from unittest.mock import patch

from ..common import run
from ..common.hosts import GATEWAY
from ..volumes.steps import expect_error
from .cheap_key import replace_key
from .damage import expect_damage_to_stop_restores
from .machines import restic_replaced
from .repositories import (
    S3_KEY_ID,
    S3_SECRET,
    SSH_PORT,
    flip_a_byte,
    install_recent_restic,
    path_repository,
    s3_repository,
    sftp_repository,
)
from .steps import back_up, backup_ids, configure, new_volume, restore_copy


def round_trip(cluster):
    """The data and the commands are on the host that did not configure the repository."""
    n2 = cluster.hosts[1]
    new_volume(cluster, n2)
    report = back_up(n2)
    assert report["volumes"] == ["ledger"]
    n2.cli("backup", "verify")
    assert (restore_copy(cluster, "ledger") / "rows").read_text() == "old"
    return report


def refuses(host, repository, *flags):
    command = ["backup", "configure", repository.url, *repository.access, *flags]
    return host.cli(*command, check=False).returncode != 0


def test_path(cluster, repository):
    n1, n2 = cluster.hosts
    report = round_trip(cluster)
    assert not n2.path(repository.url).exists()
    assert n1.json("backup", "inspect", report["id"]) == report

    n2.cli("backup", "disable")
    expect_error(n2, "no_repository", "backup", "run")
    assert backup_ids(n1, *repository.flags) == [report["id"]]

    # restic alone finds the files.
    restic = ["restic", "--no-cache", "-r", repository.files, *repository.access]
    assert "/rows" in run(*restic, "find", "rows").stdout


def test_sftp(cluster):
    with sftp_repository(cluster.scratch) as repository:
        configure(cluster.first, repository)
        replace_key(repository.files, repository.password)
        # The cluster keeps its own copy.
        for name in ("password", "client", "known_hosts"):
            repository.password_file.with_name(name).unlink()
        round_trip(cluster)
        assert repository.packs()


def test_sftp_server_with_another_key_is_refused(cluster):
    with sftp_repository(cluster.scratch) as repository:
        directory = repository.files.parent
        other_key = (directory / "client.pub").read_text()
        (directory / "known_hosts").write_text(f"[{GATEWAY}]:{SSH_PORT} {other_key}")
        assert refuses(cluster.first, repository)
        assert not repository.files.exists()


def test_s3_with_credentials_from_the_environment(cluster):
    with s3_repository(cluster.scratch) as repository:
        password = repository.password_file.read_text().strip()
        keys = {"AWS_ACCESS_KEY_ID": S3_KEY_ID, "AWS_SECRET_ACCESS_KEY": S3_SECRET}
        with patch.dict(cluster.first.env, keys, RESTIC_PASSWORD=password):
            cluster.first.cli("backup", "configure", repository.url, "--schedule=off")
        round_trip(cluster)
        assert repository.packs()
    for host in cluster.hosts:
        grep = ["grep", "-rlF", "-e", password, "-e", S3_SECRET, host.path(host.data)]
        assert run(*grep, check=False).stdout == ""


def test_recent_restic(cluster):
    n1, n2 = cluster.hosts
    with restic_replaced(n1, install_recent_restic()), restic_replaced(n2, install_recent_restic()):
        repository = path_repository(n1)
        configure(n1, repository)
        replace_key(repository.files, repository.password)
        round_trip(cluster)


def test_bad_settings_leave_the_old_ones(cluster, repository):
    n1 = cluster.first
    other = path_repository(n1)
    assert refuses(n1, replace(repository, password_file=other.password_file))
    assert refuses(n1, other, "--schedule=often")
    other.password_file.write_text("")
    assert refuses(n1, other)
    back_up(n1)
    assert repository.packs()


def test_corrupt_pack_is_found_and_not_restored(cluster, repository):
    expect_damage_to_stop_restores(cluster, repository, flip_a_byte)
