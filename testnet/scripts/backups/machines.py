"""Destroys and replaces hosts, and changes what is installed on them."""

import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ..cluster import Cluster, Setup
from ..common import run, wait_until
from ..common.hosts import Host, power_off_together, shut_down, wait_for_members


def destroy(host: Host) -> None:
    """Cut the power and delete the disk."""
    host.power_off()
    (host.directory / "disk.ext4").unlink(missing_ok=True)


def replace_hosts(cluster: Cluster, count: int) -> None:
    """Destroy all hosts, and form a new, empty cluster of hosts with other names and addresses."""
    power_off_together(cluster.powered)
    for host in cluster.hosts:
        destroy(host)
    number = cluster.hosts[-1].number + 1
    new = spare_cluster(cluster, range(number, number + count))
    cluster.hosts, cluster.first, cluster.names = new.hosts, new.first, new.names


def spare_cluster(cluster: Cluster, numbers: Iterable[int]) -> Cluster:
    """Form another cluster in the same LAN. It ends with the given one."""
    last = cluster.hosts[-1]
    hosts = [type(last)(last.binary, cluster.scratch, it, Setup.disk_bytes) for it in numbers]
    cluster.cleanup.callback(shut_down, *hosts)
    for host in hosts:
        host.flags = last.flags
        host.power_on()
    hosts[0].up()
    for host in hosts[1:]:
        token = hosts[0].cli("invite", "-q").stdout.strip()
        host.cli("join", token, "--name", host.name, "--mdns=false", *host.flags)
    wait_for_members(hosts)
    return Cluster(hosts, cluster.scratch)


def spare_host(cluster: Cluster, number: int) -> Host:
    """Start another cluster of one host in the same LAN."""
    return spare_cluster(cluster, [number]).first


@contextmanager
def restic_replaced(host: Host, program: Path | None) -> Iterator[None]:
    """Give this host another restic, or none."""
    layer = Path(tempfile.mkdtemp(dir=host.directory))
    layer.chmod(0o755)
    if program:
        (layer / "restic").symlink_to(program)
    else:
        # overlayfs takes device 0:0 for a deleted file.
        os.mknod(layer / "restic", stat.S_IFCHR)
    run(*host.prefix, "mount", "-t", "overlay", f"-olowerdir={layer}:/usr/bin", "bin", "/usr/bin")
    try:
        yield
    finally:
        run(*host.prefix, "umount", "--lazy", "/usr/bin")


@contextmanager
def restic_delayed(host: Host, word: str) -> Iterator[Callable[[], object]]:
    """Make restic wait for the end of the block if its arguments contain the word.

    Yields a function that returns once it does.
    """
    directory = Path(tempfile.mkdtemp(dir=host.directory))
    gate, arrived, script = (directory / name for name in ("gate", "arrived", "script"))
    restic = shutil.copy("/usr/bin/restic", directory)
    wait = f"touch {arrived}; while [ -e {gate} ]; do sleep 0.05; done"
    script.write_text(f'#!/bin/sh\ncase "$*" in *{word}*) {wait};; esac\nexec {restic} "$@"\n')
    script.chmod(0o755)
    gate.touch()
    with restic_replaced(host, script):
        try:
            yield lambda: wait_until("restic", arrived.exists, 120, interval=0.05)
        finally:
            gate.unlink()


@contextmanager
def restic_deadlocked(host: Host) -> Iterator[Path]:
    """Make the first `restic backup` print progress forever. Yields the file with its pid."""
    directory = Path(tempfile.mkdtemp(dir=host.directory))
    pid, script = directory / "pid", directory / "script"
    restic = shutil.copy("/usr/bin/restic", directory)
    # Without new processes, whose start would count as work.
    program = """$| = 1; while (1) { printf qq({"message_type":"status"%999s}\\n); sleep 1 }"""
    hang = f"[ -e {pid} ] || {{ echo $$ >{pid}; exec perl -e '{program}'; }}"
    script.write_text(f'#!/bin/sh\ncase "$*" in *source=*) {hang};; esac\nexec {restic} "$@"\n')
    script.chmod(0o755)
    with restic_replaced(host, script):
        yield pid
