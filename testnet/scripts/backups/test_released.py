"""A repository that the release 1ab78a3a wrote.

`--select released.write --starling=RELEASE` writes the fixture.
"""

import shutil
from pathlib import Path

import pytest

from ..common import run
from ..data.steps import expect_output
from ..volumes.steps import BUSYBOX, daemon
from .repositories import nas_repository
from .steps import back_up, backup_ids, configure, files_of, new_volume, restore_cluster

pytestmark = pytest.mark.fresh_cluster
FIXTURE = Path(__file__).resolve().parents[3] / "node/tests/fixtures/1ab78a3a/repository.tar.gz"
IMAGE = "localhost/notes:1"


@pytest.mark.on_request("released.write")
def test_write(cluster):
    n1, n2 = cluster.hosts
    repository = nas_repository(cluster.scratch)
    new_volume(cluster, n2, rows="plain")
    n1.cli("volume", "create", "mirrored", "--copies=2", "--size=64M", "--node", n1.name)
    (files_of(cluster, n1, "mirrored") / "rows").write_text("mirrored")
    n1.cli("secret", "create", "token", "-", stdin="sesame")
    flags = ["--name=web", "--replicas=1", "--secret=token,type=env,target=TOKEN"]
    n1.cli("run", "-d", *flags, "--exec", "--", *daemon())
    # The fixture has no program of others.
    n1.cli("image", "rm", "--all-nodes", "--force", BUSYBOX)
    notes = cluster.write("notes", {"notes": "text"})
    n1.cli("image", "import", shutil.make_archive(str(notes), "tar", notes), IMAGE)
    configure(n1, repository, "--keep-last=1", "--keep-daily=7")
    back_up(n1)
    FIXTURE.parent.mkdir(exist_ok=True)
    run("tar", "-czf", FIXTURE, "-C", repository.files.parent, "files", "password")


def test_restores_whole_and_continues(cluster):
    n1, n2 = cluster.hosts
    repository = nas_repository(cluster.scratch)
    shutil.rmtree(repository.files)
    run("tar", "-xzf", FIXTURE, "-C", repository.files.parent)
    report = restore_cluster(n1, repository)
    assert (report["volumes"], report["drill"]) == (["ledger", "mirrored"], False)
    assert (files_of(cluster, n2, "ledger") / "rows").read_text() == "plain"
    assert (files_of(cluster, n1, "mirrored") / "rows").read_text() == "mirrored"
    assert cluster.volumes()["mirrored"]["replication"]["copies"] == 2
    expect_output(n1, "web", "echo $TOKEN", "sesame")
    n1.cli("image", "inspect", IMAGE)
    assert n1.json("backup", "status")["settings"]["keep"]["daily"] == 7
    assert [report["id"], back_up(n1)["id"]] == backup_ids(n1)
    n1.cli("backup", "verify")
