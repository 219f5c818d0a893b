"""Runs the arm64 guest in QEMU, on a tap device of the test hosts' bridge."""

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from ..common import apt_install, run
from ..common.debian import unpacked
from ..host_guest import Guest
from .disk import ADDRESS, NAME, base_image, write_disk

QEMU_PACKAGE = "qemu-system-arm"
# KASLR forces page table isolation, which makes every system call slow in QEMU.
KERNEL_ARGUMENTS = "console=ttyAMA0 mitigations=off nokaslr init_on_alloc=0 quiet"


def install_qemu() -> Path:
    """Unpack QEMU into the cache. Installing it would remove a `qemu-utils` from backports."""
    root = unpacked(QEMU_PACKAGE)
    dependencies = run("apt-cache", "depends", QEMU_PACKAGE, env={"LC_ALL": "C"}).stdout
    apt_install(*re.findall(r"Depends: (lib\S+)", dependencies))
    return root / "usr/bin/qemu-system-aarch64"


class ArmGuest(Guest):
    """A guest whose disk has `files`. The bridge `lan` must exist, in a private namespace."""

    def __init__(self, directory: Path, files: Sequence[Path], cpus: int) -> None:
        self.cpus = cpus
        self.image = base_image()
        self.console = directory / "console.log"
        self.ssh_config = directory / "ssh_config"
        self.disk = directory / "guest.ext4"
        self.ssh_config.write_text(
            f'HostName {ADDRESS}\nUser root\nBatchMode yes\nIdentityFile "{self.image}/key"\n'
            "IdentityAgent none\nLogLevel ERROR\nKexAlgorithms curve25519-sha256\n"
            "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nConnectTimeout 60\n"
            "ServerAliveInterval 30\n"
        )
        write_disk(self.disk, files)

    def __enter__(self) -> Self:
        run("ip", "tuntap", "add", NAME, "mode", "tap")
        run("ip", "link", "set", NAME, "master", "lan", "up")
        with self.console.open("w") as console:
            self.qemu = subprocess.Popen(
                self._command(), stdin=subprocess.DEVNULL, stdout=console, stderr=console
            )
        try:
            self._wait_for_boot(previous="")
        except BaseException:
            self.__exit__()
            raise
        return self

    def _command(self) -> list[str]:
        return [
            # QEMU must end even if this process is killed.
            *("setpriv", "--pdeathsig", "KILL", str(install_qemu())),
            *("-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio"),
            # The processor of a Raspberry Pi 4. It also runs 32-bit programs.
            *("-M", "virt", "-accel", "tcg", "-cpu", "cortex-a72"),
            *("-smp", str(self.cpus), "-m", "3072"),
            *("-kernel", f"{self.image}/vmlinuz", "-initrd", f"{self.image}/initrd.img"),
            *("-append", KERNEL_ARGUMENTS, "-device", "virtio-rng-pci"),
            *("-drive", f"file={self.disk},if=virtio,format=raw,cache=unsafe"),
            *("-netdev", f"tap,id=lan,ifname={NAME},script=no,downscript=no"),
            *("-device", "virtio-net-pci,netdev=lan,romfile="),
        ]
