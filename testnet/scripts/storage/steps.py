"""The cluster setup of the storage tests, and a project that uses up space."""

import errno
import os
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from ..cluster import Cluster, load_busybox
from ..common import expect, wait_until
from ..common.hosts import Host
from ..compose.steps import new_project, service
from ..projects.steps import SETUP as PROJECTS
from ..replication.steps import MIB, Roles, Service, Volume

GIB = 1 << 30
DISK_BYTES = 4 * GIB


class App(Service):
    """A project whose only service has ./data at /data. `deploy` gives it an elastic volume."""

    def __init__(self, cluster: Cluster, name: str, namespace: str = "default") -> None:
        prefix = "" if namespace == "default" else f"{namespace}/"
        super().__init__(f"{prefix}{name}-db")
        self.project = new_project(cluster, name)
        self.project.define({"db": service(restart="always", volumes=["./data:/data"])})
        self.volume = Volume(cluster, f"{prefix}{name}.starling")
        self._flags = [f"--namespace={namespace}"] if prefix else []

    def up(self, *flags: str) -> None:
        self.project.compose(*self._flags, "up", "--wait", *flags)

    def deploy(self) -> Roles:
        self.up("--copies=2")
        roles = self.volume.wait_healthy()
        self.expect_on(roles.primary)
        return roles

    def size(self) -> int:
        return int(self.volume.view()["replication"]["size"])

    def overflow(self, host: Host, mebibytes: int) -> None:
        """Write more than fits. That must end with ENOSPC, and all that fitted must be synced."""
        dd = f"dd if=/dev/urandom of=/data/overflow bs=1M count={mebibytes}"
        output = self.shell(host, f"{dd} 2>&1 || true; sync /data/overflow")
        expect(f"ENOSPC in {output!r}", os.strerror(errno.ENOSPC) in output, True)


def capacity(user: Service, host: Host) -> int:
    """Return the size of the file system that the task has at /data."""
    return _file_system_bytes(user, host, "%b")


def available(user: Service, host: Host) -> int:
    return _file_system_bytes(user, host, "%a")


def _file_system_bytes(user: Service, host: Host, count: str) -> int:
    blocks, block_bytes = user.shell(host, f"stat -fc '{count} %S' /data").split()
    return int(blocks) * int(block_bytes)


def free_bytes(host: Host) -> int:
    return shutil.disk_usage(host.path(host.disk)).free


def allocated_bytes(host: Host, file: Path) -> int:
    return host.path(file).stat().st_blocks * 512


def wait_for_free_space(hosts: Sequence[Host], wanted: Sequence[int]) -> None:
    """Wait until each host's disk has that much free, less what logs and journals may take."""

    def freed() -> bool:
        missing = [(it - free_bytes(host)) // MIB for host, it in zip(hosts, wanted, strict=True)]
        expect(f"at most 64 MiB are missing in {missing}", max(missing) <= 64, True)
        return True

    wait_until("the hosts to get their space back", freed)


SETUP = replace(
    PROJECTS,
    flags=(),
    hosts=[Host] * 3,
    disk_bytes=DISK_BYTES,
    install=lambda: None,
    prepare=load_busybox,
)
