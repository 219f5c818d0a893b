"""The cluster setup and the common steps of the backup tests."""

import json
import uuid
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ..cluster import Cluster, Setup, load_busybox
from ..common import Arg, Failure, apt_install, expect, run, wait_until
from ..common.hosts import Host
from ..volumes.steps import (
    create_volume,
    directory_of,
    eventually,
    expect_running,
    run_batch,
    start_service,
)
from .repositories import Repository, install_rclone, install_recent_restic, install_sshd

TIMEOUT = 300
RETENTION = {"--keep-last", "--keep-daily", "--keep-weekly", "--keep-monthly"}
Json = dict[str, Any]


def configure(host: Host, repository: Repository, *flags: Arg, schedule: str = "off") -> None:
    """Flags for the retention replace all of the old one."""
    options = [*repository.access, "--schedule", schedule, *flags]
    kept = {str(flag).split("=")[0] for flag in flags} & RETENTION
    if kept:
        options += [f"{flag}=0" for flag in sorted(RETENTION - kept)]
    host.cli("backup", "configure", repository.url, *options)


def back_up(host: Host, state: str = "complete") -> Json:
    """Run a backup that must end in this state, and return its report."""
    result = host.cli("backup", "run", "--json", check=False, timeout=TIMEOUT)
    if not result.stdout:
        raise Failure(f"the backup failed: {result.stderr}")
    report: Json = json.loads(result.stdout)
    partial = state == "partial"
    expect(f"state of {report}", report["state"], state)
    expect("the backup names failures", bool(report["failures"]), partial)
    expect("exit code", result.returncode, int(partial))
    return report


def backup_ids(host: Host, *flags: Arg) -> list[str]:
    return [backup["id"] for backup in host.items("backup", "ls", *flags)]


def restore_cluster(host: Host, repository: Repository, *args: Arg) -> Json:
    result = host.cli("backup", "restore", *args, *repository.flags, "--json", timeout=TIMEOUT)
    return dict(json.loads(result.stdout))


def restore_copy(cluster: Cluster, volume: str, *args: Arg) -> Path:
    """Restore a volume under a new name, and return its directory."""
    name, host = f"restored-{uuid.uuid4().hex[:8]}", cluster.first
    host.cli("backup", "restore", *args, "--volume", volume, "--as", name, "--node", host.name)
    return files_of(cluster, host, name)


def files_of(cluster: Cluster, host: Host, volume: str) -> Path:
    """Return the directory of a volume on this host. Its modification time changes."""
    marker = uuid.uuid4().hex
    run_batch(cluster, f"touch /data/{marker}", "-v", f"{volume}:/data")
    directory = directory_of(cluster, host, marker)
    (directory / marker).unlink()
    return directory


def new_volume(cluster: Cluster, host: Host, name: str = "ledger", rows: str = "old") -> Path:
    """Create a volume with the file `rows`, and return its directory."""
    create_volume(cluster, name, host)
    directory = files_of(cluster, host, name)
    (directory / "rows").write_text(rows)
    return directory


def start_db(cluster: Cluster, host: Host, *flags: Arg, on_start: str = ":") -> None:
    """Start the service `db` with the volume `ledger`, which is on this host."""
    start_service(cluster, "db", "-v", "ledger:/data", *flags, on_start=on_start)
    expect_running(cluster, "db", host)


def warns(host: Host) -> bool:
    return any("backup" in warning for warning in host.read("status").get("warnings", []))


def problem_codes(host: Host) -> set[str]:
    return {problem["code"] for problem in host.read("status").get("problems", [])}


def wait_until_lost(observer: Host, lost: Host) -> None:
    def state() -> list[str]:
        return [node["state"] for node in observer.listed("nodes") if node["name"] == lost.name]

    eventually(f"the state of {lost.name}", state, ["dead"])


def expect_warning(cluster: Cluster, *, shown: bool) -> None:
    eventually("the backup warning", lambda: set(map(warns, cluster.powered)), {shown})


def wait_for_copies(cluster: Cluster, volume: str) -> None:
    """Wait until a replicated volume is in sync and, with three hosts, would fail over."""

    def ready() -> bool:
        replication = cluster.powered[0].read(f"volumes/{quote(volume, safe='')}")["replication"]
        expect(f"health in {replication}", replication["healthy"], True)
        return len(cluster.powered) < 3 or bool(replication["automatic_failover"])

    wait_until(f"the copies of {volume}", ready, 120)


def install() -> None:
    apt_install("curl", "openssl", "restic", "util-linux-extra")
    install_rclone()
    install_recent_restic()
    install_sshd()


def _mount(scratch: Path) -> None:
    # The hosts' disks are much faster in memory.
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)


def _reset(cluster: Cluster) -> None:
    cluster.reset()
    cluster.first.cli("backup", "disable", check=False)
    expect_warning(cluster, shown=False)


SETUP = Setup(
    hosts=(Host, Host),
    disk_bytes=2 << 30,
    install=install,
    mount=_mount,
    prepare=load_busybox,
    reset=_reset,
)
