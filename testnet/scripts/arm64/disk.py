"""Builds the guest's disk and initramfs: Debian with systemd and sshd.

Maintainer scripts would need emulation, so `CONFIGURE` does the necessary part of their work.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path

from ..common import apt_install, cached, run
from ..common.debian import INSTALL_TIMEOUT
from ..common.hosts import GATEWAY
from .debian import foreign_root

NAME = "arm"
ADDRESS = "192.0.2.64"

PACKAGES = [
    "?essential",
    "binutils",
    "busybox-static",
    "dbus",
    "e2fsprogs",
    "iproute2",
    "iptables",
    "iputils-ping",
    "kmod",
    "linux-image-cloud-arm64",
    "mawk",
    "nftables",
    "openssh-server",
    "procps",
    "psmisc",
    "systemd-sysv",
    "uidmap",
    "usr-is-merged",
]
MODULES = "crc32c_generic virtio_pci virtio_blk virtio_net virtio_rng ext4"

FILES = {
    "initramfs/init": f"""#!/busybox sh
/busybox mount -t devtmpfs dev /dev
for module in /modules/*; do /busybox insmod "$module"; done
/busybox ip address add {ADDRESS}/24 dev eth0
/busybox ip link set eth0 up
/busybox ip route add default via {GATEWAY}
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /sbin/init
""",
    "root/etc/hostname": f"{NAME}\n",
    "root/etc/hosts": f"127.0.0.1 localhost {NAME}\n::1 localhost\n",
    "root/etc/machine-id": f"{64:032x}\n",
    "root/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    "root/etc/resolv.conf": f"nameserver {GATEWAY}\n",
    "root/etc/ssh/sshd_config": "HostKey /etc/ssh/ssh_host_ed25519_key\n",
    # An emulated CPU on a busy machine misses systemd's default of 90 seconds.
    "root/etc/systemd/system.conf.d/slow.conf": "[Manager]\nDefaultTimeoutStartSec=600\n",
    # Files that the test puts in /tmp must survive the boot.
    "root/etc/tmpfiles.d/tmp.conf": "",
}

CONFIGURE = f"""
cp root/usr/share/base-passwd/passwd.master root/etc/passwd
cp root/usr/share/base-passwd/group.master root/etc/group
echo 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' >>root/etc/passwd
ln -s mawk root/usr/bin/awk
for tool in iptables ip6tables; do ln -s xtables-nft-multi root/usr/sbin/$tool; done

units=root/etc/systemd/system
mkdir -p $units/multi-user.target.wants root/root/.ssh root/mnt root/usr/local/bin
ln -s /lib/systemd/system/ssh.service $units/multi-user.target.wants
for unit in getty.target systemd-udev-trigger.service; do ln -s /dev/null $units/$unit; done
for key in key root/etc/ssh/ssh_host_ed25519_key; do ssh-keygen -t ed25519 -N '' -C '' -f $key; done
mv key.pub root/root/.ssh/authorized_keys

kernel=$(ls root/lib/modules)
mv root/boot/vmlinuz-$kernel vmlinuz
depmod -b root $kernel
mkdir initramfs/dev initramfs/modules initramfs/root
modprobe -C /dev/null -d root -S $kernel --show-depends -a {MODULES} |
    awk '$1 == "insmod" && !seen[$2]++ {{ printf "%s initramfs/modules/%02d.ko\\n", $2, NR }}' |
    xargs -n 2 cp
cp root/bin/busybox initramfs
chmod +x initramfs/init
(cd initramfs; find . | busybox cpio -o -H newc) >initrd.img
"""


def base_image() -> Path:
    """Return a directory with the tree `root`, `vmlinuz`, `initrd.img` and root's SSH `key`."""
    apt_install("busybox-static", "e2fsprogs", "kmod", "openssh-client")
    packages = foreign_root("arm64", *PACKAGES)

    def build(image: Path) -> None:
        image.mkdir()
        run("cp", "-a", packages, image / "root", timeout=INSTALL_TIMEOUT)
        for name, text in FILES.items():
            (image / name).parent.mkdir(parents=True, exist_ok=True)
            (image / name).write_text(text)
        run("sh", "-ec", CONFIGURE, cwd=image)

    return cached("arm64-guest", (packages.name, FILES, CONFIGURE), build)


def write_disk(disk: Path, files: Sequence[Path]) -> None:
    """Write a root file system that also has these files, at the same paths as on this machine."""
    root = disk.with_name("root")
    run("cp", "-a", base_image() / "root", root, timeout=INSTALL_TIMEOUT)
    for file in files:
        target = root / file.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        run("cp", "-RHT", file, target, timeout=INSTALL_TIMEOUT)
    options = ["-t", "ext4", "-E", "lazy_itable_init=0"]
    run("mke2fs", *options, "-d", root, disk, "16G", timeout=INSTALL_TIMEOUT)
    shutil.rmtree(root)
