"""Each fault causes one problem during its block, and is repaired at the end of the block."""

import os
import shutil
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from unittest.mock import patch

from ..backups.repositories import path_repository
from ..backups.steps import back_up, configure, new_volume
from ..cluster import Cluster
from ..common import apt_install, cached, expect, run
from ..common.hosts import Host, partitioned, wait_for_members
from ..frameworks.wire import Json
from ..hardware import disk_filled
from ..network.lab import ACME_DIRECTORY, certificate, dropping
from ..network.steps import TUNNEL_PORT
from ..volumes.steps import BUSYBOX, RUN, eventually, run_batch, start_service
from .steps import (
    HEALTH_CHECKED,
    READY_CHECKED,
    fail_checks,
    on,
    pass_checks,
    port_held,
    start_ready,
)

CLOCK_SOURCE = Path(__file__).parents[2] / "src/fabric/clock.c"
SKEW_SECONDS = 90
INGRESS_PORT = 8088


@dataclass(frozen=True)
class Expected:
    code: str
    severity: str
    subject: str
    # Further fields of the problem.
    fields: Json = field(default_factory=dict)
    # When the fault was complete.
    caused: float = field(default_factory=time.time)

    def matches(self, problem: Json) -> bool:
        return (problem["code"], problem["subject"]) == (self.code, self.subject)


Fault = Iterator[Expected]


def install() -> None:
    apt_install("libfaketime", "restic")
    _clock_library()


def _clock_library() -> Path:
    def build(library: Path) -> None:
        run("cc", "-O2", "-shared", "-fPIC", "-o", library, CLOCK_SOURCE, "-ldl")

    return cached("clock.so", CLOCK_SOURCE.read_text(), build)


@contextmanager
def unhealthy_task(cluster: Cluster, host: Host, job: str) -> Fault:
    start_ready(cluster, job, *on(host), *HEALTH_CHECKED)
    fail_checks(host, job)
    yield Expected("task_unhealthy", "critical", job, _job_fields(host, job))
    pass_checks(host, job)


@contextmanager
def unready_task(cluster: Cluster, host: Host) -> Fault:
    start_ready(cluster, "unready", *on(host), *READY_CHECKED)
    fail_checks(host, "unready")
    yield Expected("task_unhealthy", "critical", "unready", _job_fields(host, "unready"))
    pass_checks(host, "unready")


@contextmanager
def crashing_task(cluster: Cluster, host: Host) -> Fault:
    start_service(cluster, "crashing", *on(host), on_start='test -n "$FIXED"')
    yield Expected("task_crashing", "critical", "crashing", _job_fields(cluster.first, "crashing"))
    cluster.first.cli("update", "-d", "crashing", "-e", "FIXED=1")


@contextmanager
def pending_task(cluster: Cluster) -> Fault:
    start_service(cluster, "pending", "--reserve-memory", "1000g")
    yield Expected("task_pending", "critical", "pending", _job_fields(cluster.first, "pending"))
    cluster.first.cli("update", "-d", "pending", "--reserve-memory", "64m")


@contextmanager
def waiting_job(cluster: Cluster) -> Fault:
    cluster.first.cli(*RUN, "-d", "--name", "waiting", "--reserve-memory", "1000g", BUSYBOX, "true")
    yield Expected("job_waiting", "warning", "waiting", _job_fields(cluster.first, "waiting"))
    cluster.first.cli("rm", "waiting")


@contextmanager
def stuck_rollout(cluster: Cluster, host: Host) -> Fault:
    check = ["--ready-cmd", 'test -z "$BAD"', "--ready-interval", "500ms"]
    start_ready(cluster, "stuck", *on(host), *check, replicas=2)
    cluster.first.cli("update", "-d", "stuck", "-e", "BAD=1", "--ready-deadline", "1s")
    yield Expected("rollout_stuck", "warning", "stuck", _job_fields(cluster.first, "stuck"))
    cluster.first.cli("update", "-d", "--rollback", "stuck")


@contextmanager
def failing_schedule(cluster: Cluster, host: Host) -> Fault:
    options = [*on(host), "-v", "input:/data"]
    schedule = ["-d", "--name", "report", "--cron", "*/5 * * * * *"]
    cluster.first.cli(*RUN, *schedule, *options, BUSYBOX, "cat", "/data/input")
    yield Expected("scheduled_run_failed", "warning", "report")
    run_batch(cluster, "touch /data/input", *options)


@contextmanager
def conflicting_updates(cluster: Cluster, host: Host) -> Fault:
    start_ready(cluster, "contested", *on(cluster.first))
    host.cli("rollout", "status", "contested")
    with partitioned(host):
        for side in (host, cluster.first):
            side.cli("update", "-d", "--ack", "local", "contested", "-e", f"SIDE={side.name}")
    wait_for_members(cluster.hosts)
    yield Expected("conflict", "warning", "cluster")
    cluster.first.cli("update", "-d", "contested", "-e", "SIDE=both")


@contextmanager
def missing_secret(cluster: Cluster, host: Host) -> Fault:
    """One side of a partition forcibly removes a secret that the other starts to use."""
    first = cluster.first
    host.cli("secret", "create", "key", "-", stdin="value")
    eventually("the secret", lambda: "key" in first.cli("secret", "ls", "-q").stdout.split(), True)
    with partitioned(host):
        host.cli("secret", "rm", "--force", "--ack", "local", "key")
        start_service(cluster, "keyless", *on(first), "--secret", "key")
    wait_for_members(cluster.hosts)
    yield Expected("object_missing", "warning", "keyless", _job_fields(first, "keyless"))
    first.cli("secret", "create", "key", "-", stdin="value")


@contextmanager
def split_volume(cluster: Cluster, host: Host) -> Fault:
    """Each side of a partition creates the volume, so one task keeps using a diverged copy."""
    first = cluster.first
    writers = {f"writer-{side.name}": side for side in (host, first)}
    # Without this policy, only the majority would create it.
    flags = ["--on-loss", "replace", "--ack", "local", "-v", "twice:/data"]
    with partitioned(host):
        for job, side in writers.items():
            start_service(cluster, job, *flags, *on(side), through=side)
            eventually(job, partial(side.running_on, job), [side.name])
    wait_for_members(cluster.hosts)
    yield Expected("volume_split", "critical", "twice", {"namespace": "default"})
    first.cli("rm", *writers)
    remove = ["volume", "rm", "--all-nodes", "twice"]
    eventually("the removal of the volume", lambda: first.cli(*remove, check=False).returncode, 0)


@contextmanager
def disabled_forwarding(host: Host) -> Fault:
    switch = "net.ipv4.conf.eth0.forwarding"
    run(*host.prefix, "sysctl", "-w", f"{switch}=0")
    yield Expected("network_fault", "warning", host.name, {"node": host.name})
    run(*host.prefix, "sysctl", "-w", f"{switch}=1")


@contextmanager
def lost_node(host: Host) -> Fault:
    host.power_off()
    yield Expected("node_lost", "critical", host.name, {"node": host.name})
    host.boot()


@contextmanager
def filling_disk(host: Host) -> Fault:
    usage = shutil.disk_usage(host.path(host.disk))
    with disk_filled(host, free=(usage.used + usage.free) * 7 // 100):
        yield Expected("disk_filling", "warning", host.name, {"node": host.name})


@contextmanager
def full_disk(host: Host) -> Fault:
    with disk_filled(host):
        yield Expected("disk_full", "critical", host.name, {"node": host.name})


@contextmanager
def missing_volume(cluster: Cluster, host: Host) -> Fault:
    directory, away = new_volume(cluster, host, "ledger"), host.path(host.disk / "away")
    directory.rename(away)
    yield Expected("volume_missing", "critical", "ledger", {"namespace": "default"})
    away.rename(directory)


@contextmanager
def filling_volume(host: Host, job: str, volume: str) -> Fault:
    """Fill the replicated volume that the job has at /data."""
    host.cli("exec", job, "sh", "-c", "cat /dev/zero >/data/filler; sync /data")
    yield Expected("volume_filling", "warning", volume)
    host.cli("exec", job, "sh", "-ec", "rm /data/filler; sync /data")


@contextmanager
def failed_backup(host: Host) -> Fault:
    repository, away = path_repository(host), host.path(host.disk / "unplugged")
    configure(host, repository)
    repository.files.rename(away)
    expect("the backup fails", host.cli("backup", "run", check=False).returncode != 0, True)
    yield Expected("backup_failed", "warning", "backups")
    away.rename(repository.files)
    back_up(host)


@contextmanager
def expiring_certificate(cluster: Cluster, host: Host) -> Fault:
    def issue() -> str:
        files = certificate(cluster.scratch, "site", ["DNS:site.test"])
        return "".join(file.read_text() for file in files)

    # The certificate has 8 of its 48 hours left.
    [library] = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    with patch.dict(os.environ, LD_PRELOAD=str(library), FAKETIME="-40h"):
        old = issue()
    cluster.first.cli("secret", "create", "site", "-", stdin=old)
    start_service(cluster, "site", *on(host), "--route", "site.test:80,tls=secret:site")
    yield Expected("certificate_expiring", "warning", "site.test")
    cluster.first.cli("secret", "update", "site", "-", stdin=issue())


@contextmanager
def failing_acme_order(cluster: Cluster) -> Fault:
    # No server listens at this directory.
    cluster.first.cli("network", "configure", "--acme-directory", ACME_DIRECTORY)
    start_service(cluster, "site", "--route", "site.test:80,tls=acme")
    yield Expected("certificate_missing", "warning", "site.test")
    cluster.first.cli("rm", "site")


@contextmanager
def blocked_tunnel(host: Host) -> Fault:
    ports = [f"udp {end} {TUNNEL_PORT}" for end in ("sport", "dport")]
    links = [f"{side} {host.name}" for side in ("iifname", "oifname")]
    with dropping(*(f"{link} {port}" for link in links for port in ports)):
        yield Expected("tunnel_down", "critical", host.name)


@contextmanager
def taken_port(cluster: Cluster, host: Host) -> Fault:
    with port_held(host, INGRESS_PORT):
        start_service(cluster, "shop", "-p", f"published={INGRESS_PORT},target=80,mode=ingress")
        yield Expected("port_taken", "critical", f"{INGRESS_PORT}/tcp", {"node": host.name})


@contextmanager
def skewed_clock(cluster: Cluster, host: Host) -> Fault:
    """Restart the agent with a clock that is ahead. The machine's clock does not change."""
    setting = host.directory / "clock"
    # The skew in seconds and the drift in millionths, which the library maps into memory.
    setting.write_bytes(struct.pack("qq", SKEW_SECONDS, 0))
    host.cli("down")
    with patch.dict(host.env, LD_PRELOAD=str(_clock_library()), TESTNET_CLOCK=str(setting)):
        host.up()
    wait_for_members(cluster.hosts)
    yield Expected("clock_skew", "warning", host.name, {"node": host.name})
    with setting.open("r+b") as file:
        file.write(struct.pack("q", 0))


def _job_fields(host: Host, job: str) -> Json:
    [view] = host.json("inspect", job)
    return {"job": view["id"], "namespace": view["namespace"]}
