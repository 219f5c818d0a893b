"""A 1 GiB host whose agent has default flags."""

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from ..common import Arg, Failure, run
from ..hardware.host import FaultyHost, Hardware

MEMORY_MIB = 1024
# Below a task's default limit, so that one task can exhaust it.
PIDS = 1024
POLL_SECONDS = 1


@dataclass(frozen=True)
class Process:
    host: str
    program: str
    pid: int
    start_ticks: int


class SmallHost(FaultyHost):
    """As with LXCFS, /proc/meminfo describes the host's cgroup, so the agent needs no --memory."""

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(Hardware(memory_mib=MEMORY_MIB), binary, scratch, number, disk_bytes)
        self.flags = []
        self._limit("pids", max=PIDS)
        self._limit("freezer")
        self._meminfo = self.directory / "meminfo"
        self._meminfo.write_text(self._describe_memory())
        stop = threading.Event()
        updater = threading.Thread(target=self._update_meminfo, args=[stop], daemon=True)
        updater.start()
        self.cleanup.callback(updater.join)
        self.cleanup.callback(stop.set)

    def power_on(self) -> None:
        super().power_on()
        run(*self.prefix, "mount", "--bind", self._meminfo, "/proc/meminfo")

    def _update_meminfo(self, stop: threading.Event) -> None:
        while not stop.wait(POLL_SECONDS):
            # The length is constant, so a reader never sees a truncated file.
            with self._meminfo.open("r+") as file:
                file.write(self._describe_memory())

    def _describe_memory(self) -> str:
        group, total = self.cgroups["memory"], MEMORY_MIB << 20
        stat = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
        free = max(0, total - int((group / "memory.usage_in_bytes").read_text()))
        reclaimable = int(stat["total_active_file"]) + int(stat["total_inactive_file"])
        sizes = {
            "MemTotal": total,
            "MemFree": free,
            "MemAvailable": min(total, free + reclaimable),
            "Buffers": 0,
            "Cached": int(stat["total_cache"]),
            "SwapTotal": 0,
            "SwapFree": 0,
        }
        return "".join(f"{name}: {size >> 10:10} kB\n" for name, size in sizes.items())

    def pids_in_use(self) -> int:
        return int((self.cgroups["pids"] / "pids.current").read_text())

    def containers(self) -> set[Process]:
        """Return the first process of each container, without asking the agent."""
        found = set()
        for entry in self.path(Path("/proc")).glob("[0-9]*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                lines = (entry / "status").read_text().splitlines()
                status = {name: values for name, *values in map(str.split, lines)}
                if status["NSpid:"][1:] == ["1"] and status["State:"][0] != "Z":
                    started = (entry / "stat").read_text().rpartition(")")[2].split()[19]
                    found.add(Process(self.name, status["Name:"][0], int(entry.name), int(started)))
        return found

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """A shell thaws the host when its input closes, so also if this process is killed."""
        script = 'trap "" HUP TERM PIPE; echo FROZEN >"$0" || exit; echo; read _; echo THAWED >"$0"'
        argv: list[Arg] = ["sh", "-c", script, self.cgroups["freezer"] / "freezer.state"]
        pipe = subprocess.PIPE
        with subprocess.Popen(argv, stdin=pipe, stdout=pipe, start_new_session=True) as shell:
            assert shell.stdout
            if not shell.stdout.readline():
                raise Failure(f"cannot freeze {self.name}")
            yield
