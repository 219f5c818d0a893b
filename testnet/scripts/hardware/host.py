"""A host with limited memory and CPU, whose disk can become slow, hang or get bad sectors."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..common import Arg, Failure, run, wait_until
from ..common.hosts import Host
from ..common.venv import venv_python
from .disks import located

CGROUPS = Path("/sys/fs/cgroup")
CAN_LIMIT = (CGROUPS / "memory/memory.limit_in_bytes").exists()
CPU_PERIOD_US = 100_000
DEVICE = Path(__file__).with_name("device.py")


@dataclass(frozen=True)
class Hardware:
    """An entry for `Setup.hosts`. The limits cover the agent, its daemons and its tasks."""

    memory_mib: int | None = None
    cpus: float | None = None

    def __call__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> Host:
        return FaultyHost(self, binary, scratch, number, disk_bytes)


class FaultyHost(Host):
    def __init__(
        self, hardware: Hardware, binary: Path, scratch: Path, number: int, disk_bytes: int
    ) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self.cgroups: dict[str, Path] = {}
        self._enter_cgroups: list[Arg] = []
        capacity = dict(zip(self.flags[::2], self.flags[1::2], strict=True))
        if hardware.memory_mib is not None:
            self._limit("memory", limit_in_bytes=hardware.memory_mib << 20, swappiness=0)
            capacity["--memory"] = f"{hardware.memory_mib}Mi"
        if hardware.cpus is not None:
            self._limit("cpu", cfs_quota_us=round(hardware.cpus * CPU_PERIOD_US))
            capacity["--cpus"] = str(hardware.cpus)
        self.flags = [word for flag in capacity.items() for word in flag]

        self.device = self.directory / "device"
        self.device.touch()
        server = subprocess.Popen(
            [venv_python(), DEVICE, self.disk_image, self.device],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._server = self.cleanup.enter_context(server)
        self.set_fault(hung=False)

    def _limit(self, controller: str, **settings: int) -> None:
        if not CAN_LIMIT:
            raise Failure("a small host needs cgroup v1; skip the test unless CAN_LIMIT is true")
        lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
        own = next(path for _, names, path in lines if controller in names.split(","))
        group = CGROUPS / f"{controller}{own}" / f"{self.directory.parent.name}-{self.name}"
        group.mkdir()
        self.cgroups[controller] = group
        remove: list[Arg] = ["find", group, "-type", "d", "-delete"]
        self.cleanup.callback(wait_until, f"{group} to be empty", lambda: run(*remove))
        for name, value in settings.items():
            (group / f"{controller}.{name}").write_text(str(value))
        self._enter_cgroups += ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', group / "cgroup.procs"]

    def argv(self, *args: Arg) -> Sequence[Arg]:
        """Clients stay outside the limits, so that a test can observe an overloaded host."""
        starts_agent = args[:1] in [("up",), ("join",)]
        return [*(self._enter_cgroups if starts_agent else []), *super().argv(*args)]

    def set_fault(self, **fault: float) -> None:
        assert self._server.stdout
        print(json.dumps(fault), file=self._server.stdin, flush=True)
        if not self._server.stdout.readline():
            raise Failure(f"the disk of {self.name} is not served; it needs /dev/fuse")

    def fail_disk(self) -> None:
        """A process that waits for the disk cannot be killed, so a power cut ends a hang."""
        self.set_fault(hung=False)
        super().fail_disk()


def _faulty(host: Host) -> FaultyHost:
    if not isinstance(host, FaultyHost):
        raise Failure(f"{host.name} has an ordinary disk; use Hardware() in Setup.hosts")
    return host


@contextmanager
def disk_slow(host: Host, bytes_per_second: float = 10e6, latency: float = 0.002) -> Iterator[None]:
    """All requests share one queue. The defaults resemble an SD card."""
    _faulty(host).set_fault(seconds_per_byte=1 / bytes_per_second, latency=latency)
    try:
        yield
    finally:
        _faulty(host).set_fault(seconds_per_byte=0, latency=0)


@contextmanager
def disk_hung(host: Host) -> Iterator[None]:
    """Requests wait until the block ends or the host loses power."""
    _faulty(host).set_fault(hung=True)
    try:
        yield
    finally:
        _faulty(host).set_fault(hung=False)


def make_unreadable(host: Host, file: Path, offset: int = 0) -> None:
    """Reads of this block fail until it is written again, also after a reboot."""
    with located(host, file, offset) as position:
        _faulty(host).set_fault(unreadable=position)
