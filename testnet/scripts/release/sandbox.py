"""A disposable view of this machine to install into."""

import os
import platform
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..common import apt_install, run, scratch_dir
from ..common.cross import MACHINES
from ..common.namespaces import private_namespaces

NATIVE, FOREIGN = sorted(MACHINES, key=lambda name: MACHINES[name] != platform.machine())
PACKAGED = Path("/usr/bin/starling")
LOCAL = Path("/usr/local/bin/starling")
DPKG_STATUS = Path("/var/lib/dpkg/status")

# dpkg gets a database of its own, because other tests may be changing the machine's.
MOUNTS = """
mkdir disk
mount -t tmpfs tmpfs disk
for name in usr etc; do
    mkdir disk/$name disk/$name-work
    mount -t overlay -o lowerdir=/$name,upperdir=disk/$name,workdir=disk/$name-work overlay /$name
done
for directory in /run /var/log /var/lib/dpkg; do mount -t tmpfs tmpfs $directory; done
mkdir /var/lib/dpkg/info /var/lib/dpkg/updates
rm -f /usr/bin/starling /usr/local/bin/starling /etc/dpkg/dpkg.cfg.d/*
for name in libc6 libgcc-s1; do
    : >/var/lib/dpkg/info/$name.list
    printf '%s\\n' "Package: $name" 'Status: install ok installed' "Architecture: $1" \\
        'Version: 2.36' 'Maintainer: none' 'Description: none' '' >>/var/lib/dpkg/status
done
"""


@dataclass(frozen=True)
class Sandbox:
    scratch: Path

    def remove_program(self, name: str) -> None:
        while path := shutil.which(name):
            Path(path).unlink()

    def limit_free_space(self, kibibytes: int) -> None:
        disk = self.scratch / "disk"
        size = shutil.disk_usage(disk).used + kibibytes * 1024
        run("mount", "-o", f"remount,size={size}", disk)

    def state(self) -> object:
        """Return a value that changes with any file in /usr or /etc, and with dpkg's database."""
        written = [
            path for name in ("usr", "etc") for path in (self.scratch / "disk" / name).rglob("*")
        ]
        files = {path: path.lstat().st_ctime_ns for path in written if not path.is_dir()}
        hidden = {path for path in written if path.name.startswith(".")}
        return files, hidden, DPKG_STATUS.read_text()


@contextmanager
def sandbox() -> Iterator[Sandbox]:
    """Enter private network and mount namespaces, with overlays on /usr and /etc."""
    apt_install("binutils", "busybox-static", "curl", "minisign", "openssl", "wget")
    with scratch_dir() as scratch, private_namespaces():
        os.chdir(scratch)
        run("sh", "-ec", MOUNTS, "sh", NATIVE)
        os.environ |= {
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "DOCKER_HOST": f"unix://{scratch}/docker.sock",
            "KUBECONFIG": f"{scratch}/kubeconfig",
        }
        yield Sandbox(scratch)
