"""Builds and caches the Debian disk image that the host test boots.

Packages are installed in a chroot, at native speed. The image holds no part of Starling, so
one image serves every build.
"""

import shlex
import shutil
from pathlib import Path

from .common import apt_install, cached, debian_mirror, run
from .common.checks import require_root
from .common.debian import INSTALL_TIMEOUT, SUITE

NETWORK = "192.0.2.0/24"
GATEWAY = "192.0.2.2"
ADDRESS = "192.0.2.15"

PACKAGES = [
    "apparmor",
    "busybox-static",
    "curl",
    "dbus",
    "dbus-user-session",
    "docker.io",
    "e2fsprogs",
    "firewalld",
    "initramfs-tools",
    "iproute2",
    "iptables",
    "jq",
    "kmod",
    "libpam-systemd",
    "linux-image-cloud-amd64",
    "nfs-kernel-server",
    "nftables",
    "openssh-server",
    "procps",
    "samba",
    "systemd-sysv",
    "udev",
    "ufw",
    "zstd",
]

# Written before the packages are installed.
FILES = {
    "etc/initramfs-tools/conf.d/small": "MODULES=list\nBUSYBOX=n\nRESUME=none\n",
    "usr/share/initramfs-tools/modules.d/virtio": "virtio_pci\nvirtio_blk\next4\n",
    "etc/systemd/network/eth0.network": (
        f"[Match]\nName=eth0\n[Network]\nAddress={ADDRESS}/24\nGateway={GATEWAY}\n"
        "LinkLocalAddressing=no\nIPv6AcceptRA=no\n"
    ),
    # An emulated CPU on a busy machine misses systemd's default of 90 seconds.
    "etc/systemd/system.conf.d/slow.conf": "[Manager]\nDefaultTimeoutStartSec=600\n",
}

# Runs in the chroot afterwards. Firewalls and file servers stay off until a test enables one.
CONFIGURE = """
echo guest >/etc/hostname
printf '127.0.0.1 localhost\\n127.0.1.1 guest\\n::1 localhost\\n' >/etc/hosts
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
useradd --create-home --shell /bin/bash user
systemctl enable systemd-networkd
systemctl disable firewalld nfs-server nfs-client.target nfs-blkmap rpcbind rpcbind.socket
systemctl disable smbd nmbd samba-ad-dc
systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service serial-getty@ttyS0
mkdir -m 700 -p /root/.ssh
"""


def disk_image() -> Path:
    """Return a directory with `disk`, `vmlinuz`, `initrd.img` and root's SSH `key`."""
    return cached("host-disk", (SUITE, PACKAGES, FILES, CONFIGURE), build)


def build(image: Path) -> None:
    require_root()
    apt_install("mmdebstrap", "e2fsprogs", "openssh-client")
    root, files = image.with_name("root"), image.with_name("files")
    image.mkdir()
    for name, text in FILES.items():
        (files / name).parent.mkdir(parents=True, exist_ok=True)
        (files / name).write_text(text)
    run(
        *("unshare", "--mount", "--uts", "mmdebstrap", "--mode=root", "--variant=minbase"),
        f"--include={','.join(PACKAGES)}",
        "--dpkgopt=force-unsafe-io",
        f"--setup-hook=sync-in {shlex.quote(str(files))} /",
        f'--customize-hook=chroot "$1" sh -ec {shlex.quote(CONFIGURE)}',
        *(SUITE, root, debian_mirror()),
        timeout=INSTALL_TIMEOUT,
    )
    run("ssh-keygen", "-t", "ed25519", "-N", "", "-C", "", "-f", image / "key")
    shutil.copy(image / "key.pub", root / "root/.ssh/authorized_keys")
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(root / name, image / name)
    options = ["-t", "ext4", "-E", "lazy_itable_init=0"]
    run("mke2fs", *options, "-d", root, image / "disk", "8G", timeout=INSTALL_TIMEOUT)
