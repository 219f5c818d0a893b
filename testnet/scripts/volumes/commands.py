"""The `volume` commands, each given to a host that does not hold the volume."""

import json

from ..common import expect, run
from . import tree
from .cluster import Cluster, eventually, expect_error, record

TAR = ["tar", "--numeric-owner", "--xattrs", "--xattrs-include=*"]


def create_and_inspect(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    cluster.create("data", n3)
    expect_error(n2, "name_taken", "volume", "create", "data")
    for command in ("inspect", "rm", "abandon"):
        expect_error(n2, "no_such_volume", "volume", command, "other")
    expect_error(n2, "no_such_volume", "volume", "move", "other", n1.name)

    cluster.batch("head -c 1000000 /dev/urandom >/data/blob", "-v", "data:/data")
    volume = json.loads(n2.cli("volume", "inspect", "data").stdout)
    flags = [volume[key] for key in ("cache", "anonymous", "conflict")]
    expect("cache, anonymous and conflict", flags, [False, False, False])
    size = volume["copies"][0]["bytes"]
    expect(f"{size} bytes is about the size written", 1_000_000 <= size < 1_100_000, True)


def rm_refuses_volume_in_use(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    cluster.create("data", n3)
    cluster.service("db", "-v", "data:/data", on_start=record("rows"))
    cluster.expect_file("rows", {"n3": "n3"})
    expect("users of the volume", cluster.volumes()["data"]["used_by"], ["db"])
    expect_error(n1, "in_use", "volume", "rm", "data")
    expect_error(n1, "in_use", "volume", "rm", "data", "--node", n3.name)

    n1.cli("rm", "db")
    cluster.expect_file("rows", {"n3": "n3"})
    n1.cli("volume", "rm", "data")
    cluster.expect_copies("data", [])
    cluster.expect_file("rows", {})


def prune_removes_only_unused(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    cluster.create("busy", n2)
    cluster.create("idle", n3)
    cluster.service("db", "-v", "busy:/data", on_start=record("kept"))
    cluster.batch(record("pruned"), "-v", "idle:/data")
    eventually("the users of idle", lambda: cluster.volumes()["idle"]["used_by"], [])

    listing = n1.cli("volume", "prune").stdout
    expect("listed", [name for name in ("busy", "idle") if name in listing], ["idle"])
    cluster.expect_file("pruned", {"n3": "n3"})
    n1.cli("volume", "prune", "--force")
    cluster.expect_copies("idle", [])
    cluster.expect_file("pruned", {})
    cluster.expect_file("kept", {"n2": "n2"})


def export_is_read_by_gnu_tar(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    cluster.create("data", n3)
    cluster.batch(record("marker"), "-v", "data:/data")
    source = cluster.directory(n3, "marker")
    tree.populate(source)
    expected = tree.without_holes(tree.snapshot(source))

    archive, extracted = cluster.scratch / "export.tar", cluster.scratch / "extracted"
    n1.cli("volume", "export", "data", "-o", archive)
    extracted.mkdir()
    expect("warnings of tar", run(*TAR, "-C", extracted, "-xf", archive).stderr, "")
    tree.expect_same("the extracted tree", tree.snapshot(extracted), expected)

    n1.cli("volume", "import", "restored", "-i", archive, "--node", n2.name)
    restored = tree.snapshot(cluster.directory(n2, "marker"))
    tree.expect_same("the imported export", restored, expected)


def import_reads_gnu_tar(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    source, archive = cluster.scratch / "source", cluster.scratch / "import.tar"
    source.mkdir()
    (source / "marker").write_text("imported")
    tree.populate(source)
    run(*TAR, "-C", source, "-cf", archive, ".")

    n1.cli("volume", "import", "data", "-i", archive, "--node", n2.name)
    cluster.expect_copies("data", ["n2 current"])
    imported = tree.snapshot(cluster.directory(n2, "marker"))
    tree.expect_same("the imported tree", imported, tree.without_holes(tree.snapshot(source)))
    seen = cluster.batch("stat -c %u:%g /data/plain", "-v", "data:/data:ro")
    expect("owner as seen by a task", seen, "1000:50")
    expect_error(n1, "name_taken", "volume", "import", "data", "-i", archive)


def import_refuses_truncated_archive(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    source, archive = cluster.scratch / "partial", cluster.scratch / "partial.tar"
    source.mkdir()
    (source / "first").write_text("complete")
    (source / "second").write_bytes(b"x" * tree.MIB)
    run(*TAR, "-C", source, "-cf", archive, "first", "second")
    run("truncate", "--size=512K", archive)

    expect_error(n1, "bad_archive", "volume", "import", "data", "-i", archive, "--node", n2.name)
    cluster.expect_copies("data", [])
    cluster.expect_file("first", {})


def import_reports_early_failure(cluster: Cluster) -> None:
    """The error arrives while the CLI is still sending."""
    n1, n2, _ = cluster.hosts
    junk = cluster.scratch / "junk"
    junk.write_bytes(b"x" * 32 * tree.MIB)
    for host in (n1, n2):
        name = f"on-{host.name}"
        expect_error(n1, "bad_archive", "volume", "import", name, "-i", junk, "--node", host.name)
        cluster.expect_copies(name, [])


SCENARIOS = [
    create_and_inspect,
    rm_refuses_volume_in_use,
    prune_removes_only_unused,
    export_is_read_by_gnu_tar,
    import_reads_gnu_tar,
    import_refuses_truncated_archive,
    import_reports_early_failure,
]
