"""An interrupted offline resize leaves a file system that mounts, with all its data."""

import os
import shutil
from dataclasses import replace

import pytest

from ..common import apt_install, wait_until
from ..common.hosts import Host
from ..network.lab import background
from ..replication.steps import TIMEOUT, Volume, serve
from ..volumes.steps import eventually
from .steps import MIB, SETUP, capacity

# Takes the place of resize2fs. A file `armed` beside it makes the next resize die at its fourth
# sync, when it has changed the resize inode but not the superblock. That file then runs.
WRAPPER = """#!/bin/sh
cd "$(dirname "$0")"
mv armed fired 2>/dev/null || exec {resize2fs} "$@"
strace --output=trace --trace=fsync --inject=fsync:signal=KILL:when=4 {resize2fs} "$@"
mv trace killed
. ./fired
"""
FINGERPRINT = "md5sum /data/table"


class OfflineHost(Host):
    """Its agent cannot resize a mounted file system."""

    def __init__(self, binary, scratch, number, disk_bytes):
        super().__init__(binary, scratch, number, disk_bytes)
        self.programs = self.directory / "bin"
        self.programs.mkdir()
        wrapper = self.programs / "resize2fs"
        wrapper.write_text(WRAPPER.format(resize2fs=shutil.which("resize2fs")))
        wrapper.chmod(0o755)
        self.env["PATH"] = f"{self.programs}:{os.environ['PATH']}"

    def argv(self, *args):
        return ["setpriv", "--bounding-set=-sys_resource", *super().argv(*args)]


OFFLINE = replace(SETUP, hosts=[OfflineHost] * 3, install=lambda: apt_install("strace"))


@pytest.fixture
def cluster_setup():
    return OFFLINE


@pytest.mark.parametrize("fault", ["kill", "power_cut"])
def test_interrupted_growth_keeps_the_data(cluster, fault):
    n1, volume = cluster.first, Volume(cluster)
    roles = volume.create(n1)
    service = serve(volume, n1)
    write = "dd if=/dev/urandom of=/data/table bs=1M count=16 conv=fsync"
    fingerprint = service.shell(n1, f"{write}; sync /data; {FINGERPRINT}")
    grow = ["volume", "update", volume.name, "--size=1G"]

    killed = n1.programs / "killed"
    killed.unlink(missing_ok=True)
    (n1.programs / "armed").write_text("exit 137" if fault == "kill" else "exec sleep 1h")
    # After a failure, the command would wait for the growth until its time limit.
    with background(*n1.prefix[:4], n1.binary, f"--socket={n1.socket}", *grow):
        wait_until("the resize to be interrupted", killed.exists, TIMEOUT)
        assert "SIGKILL" in killed.read_text()
    host = n1
    if fault == "power_cut":
        n1.power_off()
        host = roles.replica
        service.expect_on(host)
        wait_until("the growth", lambda: capacity(service, host) > 900 * MIB, TIMEOUT)
    service.expect_on(host)
    assert service.shell(host, FINGERPRINT) == fingerprint
    cluster.recover()
    # A growth that has failed is a problem, so the volume need not be healthy.
    eventually("the copies", lambda: sorted(volume.states(host).values()), ["in-sync", "primary"])
    host.cli("volume", "verify", volume.name)
