"""Hosts with their own root directory, so that a project may mount any absolute path."""

from pathlib import Path

from ...cluster import DOCKER_LISTEN, Setup
from ...common import expect, run
from ...common.hosts import Host
from .model import SYSTEM_DIRECTORIES

# The argument is the cluster's scratch directory. Writes to /etc and /usr stay in memory.
PRIVATE_ROOT = """
mkdir /run/root
mount -t tmpfs -o mode=755 tmpfs /run/root
cd /run/root
for path in /etc /usr /bin /sbin /lib*; do
    if [ -L $path ]; then cp -P $path .; continue; fi
    upper=/run/upper$path work=/run/work$path
    mkdir -p .$path $upper $work
    mount -t overlay -o lowerdir=$path,upperdir=$upper,workdir=$work overlay .$path
done
for path in /dev /proc /sys /run/proc "$1"; do
    mkdir -p ".$path"
    mount --rbind "$path" ".$path"
done
mkdir -p home/user root old
mkdir -m 1777 tmp
ln -s ../run var/run
pivot_root . old
umount --lazy /old
"""


class PrivateHost(Host):
    def power_on(self) -> None:
        super().power_on()
        run(*self.prefix, "sh", "-ec", PRIVATE_ROOT, "sh", self.directory.parent)
        root = run(*self.prefix, "stat", "--file-system", "--format=%T", "/").stdout.strip()
        expect(f"the root file system of {self.name}", root, "tmpfs")
        run(*self.prefix, "mkdir", "-p", *SYSTEM_DIRECTORIES)


def _mount(scratch: Path) -> None:
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)


SETUP = Setup(flags=[DOCKER_LISTEN], hosts=[PrivateHost] * 3, disk_bytes=16 << 30, mount=_mount)
