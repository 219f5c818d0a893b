"""The `volume` commands, each given to a host that does not hold the volume."""

import json
import os

from ..cluster import Cluster
from ..common import expect, run
from . import tree
from .steps import (
    create_volume,
    directory_of,
    eventually,
    expect_copies,
    expect_error,
    expect_file,
    record,
    run_batch,
    start_service,
)

TAR = ["tar", "--numeric-owner", "--xattrs", "--xattrs-include=*"]


def test_create_and_inspect(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "data", n3)
    expect_error(n2, "name_taken", "volume", "create", "data")
    for command in ("inspect", "rm", "abandon"):
        expect_error(n2, "no_such_volume", "volume", command, "other")
    expect_error(n2, "no_such_volume", "volume", "move", "other", n1.name)

    run_batch(cluster, "head -c 1000000 /dev/urandom >/data/blob", "-v", "data:/data")
    volume = json.loads(n2.cli("volume", "inspect", "data").stdout)
    flags = [volume[key] for key in ("cache", "anonymous", "conflict")]
    expect("cache, anonymous and conflict", flags, [False, False, False])
    size = volume["copies"][0]["bytes"]
    expect(f"{size} bytes is about the size written", 1_000_000 <= size < 1_100_000, True)


def test_rm_refuses_volume_in_use(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    create_volume(cluster, "data", n3)
    start_service(cluster, "db", "-v", "data:/data", on_start=record("rows"))
    expect_file(cluster, "rows", {"n3": "n3"})
    listed = {volume["name"]: volume for volume in cluster.first.items("volume", "ls")}
    expect("users of the volume", listed["data"]["used_by"], ["db"])
    expect_error(n1, "in_use", "volume", "rm", "data")
    expect_error(n1, "in_use", "volume", "rm", "data", "--node", n3.name)

    n1.cli("rm", "db")
    expect_file(cluster, "rows", {"n3": "n3"})
    n1.cli("volume", "rm", "data")
    expect_copies(cluster, "data", [])
    expect_file(cluster, "rows", {})


def test_prune_removes_only_unused(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "busy", n2)
    create_volume(cluster, "idle", n3)
    start_service(cluster, "db", "-v", "busy:/data", on_start=record("kept"))
    run_batch(cluster, record("pruned"), "-v", "idle:/data")
    eventually("the users of idle", lambda: cluster.volumes()["idle"]["used_by"], [])

    for host, flags in ((n3, []), (n1, ["--all"]), (n1, ["--all-nodes"])):
        expect("pruned", host.json("volume", "prune", "--force", *flags)["volumes"], [])
    expect("listed", n1.json("volume", "prune", "--all", "--all-nodes")["volumes"], ["idle"])
    expect_file(cluster, "pruned", {"n3": "n3"})
    n1.cli("volume", "prune", "--force", "--all", "--all-nodes")
    expect_copies(cluster, "idle", [])
    expect_file(cluster, "pruned", {})
    expect_file(cluster, "kept", {"n2": "n2"})


def test_export_is_read_by_gnu_tar(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "data", n3)
    run_batch(cluster, record("marker"), "-v", "data:/data")
    source = directory_of(cluster, n3, "marker")
    tree.populate(source)
    expected = tree.without_holes(tree.snapshot(source))

    archive, extracted = cluster.scratch / "export.tar", cluster.scratch / "extracted"
    n1.cli("volume", "export", "data", "-o", archive)
    extracted.mkdir()
    expect("warnings of tar", run(*TAR, "-C", extracted, "-xf", archive).stderr, "")
    tree.expect_same("the extracted tree", tree.snapshot(extracted), expected)
    expect("the identity is exported", tree.IDENTITY_XATTR in os.listxattr(extracted), False)

    n1.cli("volume", "import", "restored", "-i", archive, "--node", n2.name)
    restored = tree.snapshot(directory_of(cluster, n2, "marker"))
    tree.expect_same("the imported export", restored, expected)


def test_import_reads_gnu_tar(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    source, archive = cluster.scratch / "source", cluster.scratch / "import.tar"
    source.mkdir()
    (source / "marker").write_text("imported")
    tree.populate(source)
    run(*TAR, "-C", source, "-cf", archive, ".")

    n1.cli("volume", "import", "data", "-i", archive, "--node", n2.name)
    expect_copies(cluster, "data", ["n2 current"])
    imported = tree.snapshot(directory_of(cluster, n2, "marker"))
    tree.expect_same("the imported tree", imported, tree.without_holes(tree.snapshot(source)))
    seen = run_batch(cluster, "stat -c %u:%g /data/plain", "-v", "data:/data:ro")
    expect("owner as seen by a task", seen, "1000:50")
    expect_error(n1, "name_taken", "volume", "import", "data", "-i", archive)


def test_import_refuses_truncated_archive(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    source, archive = cluster.scratch / "partial", cluster.scratch / "partial.tar"
    source.mkdir()
    (source / "first").write_text("complete")
    (source / "second").write_bytes(b"x" * tree.MIB)
    run(*TAR, "-C", source, "-cf", archive, "first", "second")
    run("truncate", "--size=512K", archive)

    expect_error(n1, "bad_archive", "volume", "import", "data", "-i", archive, "--node", n2.name)
    expect_copies(cluster, "data", [])
    expect_file(cluster, "first", {})


def test_import_reports_early_failure(cluster: Cluster) -> None:
    """The error arrives while the CLI is still sending."""
    n1, n2, _ = cluster.hosts
    junk = cluster.scratch / "junk"
    junk.write_bytes(b"x" * 32 * tree.MIB)
    for host in (n1, n2):
        name = f"on-{host.name}"
        expect_error(n1, "bad_archive", "volume", "import", name, "-i", junk, "--node", host.name)
        expect_copies(cluster, name, [])
