"""The service that every workload runs, and how the test observes it.

The test finds replicas in each host's /proc and records on each host's disk. That costs no
process, works during a partition, and does not depend on what an agent reports.
"""

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from ..common.freezer import is_frozen
from ..common.hosts import Host
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG

NAMED = "/data"
ANONYMOUS = "/anonymous"
SECRET = "/run/secrets/key"
SHIPPED = "/shipped.conf"
RECORDS = "records"
# With many images, loading one rarely brings back another workload's wrongly collected image.
IMAGE_VERSIONS = 12
WRITE_TIMEOUT = 30

# A record also starts with a newline, because a power cut may have torn the previous one.
PROGRAMS = rf"""
cat >bin/append <<'END'
#!/bin/sh -e
printf '\n%s\n' "$2" >>"$1/{RECORDS}"
sync "$1/{RECORDS}" "$1"
cat "$1/{RECORDS}"
END
cat >bin/store <<'END'
#!/bin/sh
trap 'exit 0' TERM
rm -f /dev/shm/requests
mkfifo /dev/shm/requests
while read -r directory record; do
    append "$directory" "$record" >/dev/null
    echo $? >"/dev/shm/$record"
done <>/dev/shm/requests &
wait
END
chmod +x bin/append bin/store
"""
COMMAND_LINE = b"/bin/sh\0/bin/store\0"


@dataclass(frozen=True)
class Image:
    name: str
    archive: Path


@cache
def store_image(version: int, declares_volume: bool) -> Image:
    name = f"store{version % IMAGE_VERSIONS}{'-volume' if declares_volume else ''}"
    config: dict[str, object] = {**BUSYBOX_CONFIG, "Cmd": ["/bin/store"], "Labels": {"name": name}}
    if declares_volume:
        config["Volumes"] = {ANONYMOUS: {}}
    return Image(name, write_archive(name, [busybox_layer(PROGRAMS)], config))


@dataclass(frozen=True)
class Replica:
    """The first process of a running container."""

    instance: str
    index: int
    host: str
    process: Path

    def __str__(self) -> str:
        return f"replica {self.index} of {self.instance} on {self.host}"

    def is_running(self) -> bool:
        return os.path.exists(self.process / "root/dev/shm/requests")

    def is_paused(self) -> bool:
        with suppress(OSError):
            return is_frozen(self.process, or_freezing=True)
        return False

    def read(self, path: str) -> set[str] | None:
        """Return the words of a file in the container, or `None` if the container has ended."""
        words = _words(self.process / f"root{path}")
        return words if self.is_running() else None

    def write(self, directory: str, record: str) -> bool:
        """Have the service append a record. Return whether it acknowledged that after fsync."""
        shm = self.process / "root/dev/shm"
        try:
            with open(os.open(shm / "requests", os.O_RDWR), "w") as requests:
                print(directory, record, file=requests, flush=True)
                deadline = time.monotonic() + WRITE_TIMEOUT
                while self.is_running() and time.monotonic() < deadline:
                    if status := _words(shm / record):
                        return status == {"0"}
                    time.sleep(0.005)
        except (FileNotFoundError, ProcessLookupError):
            pass
        return False


def replicas_on(host: Host) -> list[Replica]:
    replicas = []
    for process in host.path(Path("/proc")).glob("[0-9]*"):
        # A process can end at any point.
        with suppress(OSError, KeyError):
            if (process / "cmdline").read_bytes() != COMMAND_LINE:
                continue
            if "\t1\nNSpgid" not in (process / "status").read_text():
                continue
            entries = (process / "environ").read_text().split("\0")
            env = dict(entry.split("=", 1) for entry in entries if "=" in entry)
            replica = Replica(env["INSTANCE"], int(env["STARLING_INDEX"]), host.name, process)
            if replica.is_running():
                replicas.append(replica)
    return replicas


def records_on(host: Host) -> set[str]:
    """Return the records in all volumes on the host's disk."""
    walk = os.walk(host.path(host.data / "run/volumes"))
    return {record for directory, _, _ in walk for record in _words(Path(directory, RECORDS))}


def records_in(host: Host, directory: str) -> set[str]:
    """Return the records in one volume on the host's disk."""
    return _words(host.path(host.data / "run/volumes" / directory / RECORDS))


def _words(file: Path) -> set[str]:
    try:
        return set(file.read_text(errors="replace").split())
    except OSError:
        return set()
