"""Runs the Debian guest in QEMU and executes commands in it over SSH.

The guest cannot reach this machine or its networks. Its only connections to the outside are
forwarded loopback ports, and one HTTP server that QEMU starts for each connection.
"""

import shlex
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from .common import Failure, apt_install, run, wait_until
from .common.command import Result
from .host_disk import ADDRESS, GATEWAY, NETWORK, disk_image

# Seconds. Emulation is 10 to 50 times slower than the hardware.
BOOT_TIMEOUT = 900
COMMAND_TIMEOUT = 600

OUTSIDE_SERVER = "192.0.2.100"
OUTSIDE_PAGE = "served from outside the guest"
KERNEL_ARGUMENTS = "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off quiet"


class Guest:
    """`with Guest(...)` boots a new guest. On exit the guest and its disk changes are gone.

    `ports` maps each forwarded TCP port of the guest to a port on 127.0.0.1.
    """

    def __init__(self, directory: Path, forwarded: Sequence[int]) -> None:
        apt_install("qemu-system-x86", "openssh-client", "busybox-static")
        self.image = disk_image()
        self.directory = directory
        self.console = directory / "console.log"
        self.ssh_config = directory / "ssh_config"
        self.ports = free_ports([22, *forwarded])

    def __enter__(self) -> Self:
        (self.directory / "www").mkdir()
        (self.directory / "www/index.html").write_text(OUTSIDE_PAGE)
        self.ssh_config.write_text(
            f"HostName 127.0.0.1\nPort {self.ports[22]}\nUser root\nBatchMode yes\n"
            f'IdentityFile "{self.image}/key"\nIdentityAgent none\nLogLevel ERROR\n'
            "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"
            "KexAlgorithms curve25519-sha256\nConnectTimeout 20\nServerAliveInterval 30\n"
            f"ControlMaster auto\nControlPersist 600\nControlPath {self.directory}/ssh.sock\n"
        )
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

    def __exit__(self, *_: object) -> None:
        self.qemu.kill()
        self.qemu.wait()

    def run(self, script: str, check: bool = True) -> Result:
        """Run a shell script as root."""
        ssh = ["ssh", "-F", str(self.ssh_config), "guest"]
        return run(*ssh, f"set -e; {script}", check=check, timeout=COMMAND_TIMEOUT)

    def output(self, script: str) -> str:
        return self.run(script).stdout.strip()

    def upload(self, source: Path, target: str) -> None:
        run("scp", "-F", self.ssh_config, source, f"guest:{target}", timeout=COMMAND_TIMEOUT)

    def download(self, source: str, target: Path) -> None:
        run("scp", "-F", self.ssh_config, f"guest:{source}", target, timeout=COMMAND_TIMEOUT)

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p {Path(path).parent}; printf %s {shlex.quote(text)} >{path}")

    def reboot(self, command: str = "systemctl reboot") -> None:
        previous = self._boot_id()
        # The shutdown may close the connection before the command returns.
        self.run(command, check=False)
        run("ssh", "-F", self.ssh_config, "-O", "exit", "guest", check=False)
        self._wait_for_boot(previous)

    def _boot_id(self) -> str:
        return self.output("cat /proc/sys/kernel/random/boot_id")

    def _wait_for_boot(self, previous: str) -> None:
        try:
            wait_until(
                "the guest to boot",
                lambda: self.qemu.poll() is not None or self._boot_id() != previous,
                BOOT_TIMEOUT,
                interval=3,
            )
            self.run("systemctl is-system-running --wait || { systemctl --failed; false; }")
        except Failure as failure:
            console = self.console.read_text(errors="replace")[-3000:]
            raise Failure(f"{failure}\nconsole:\n{console}") from failure

    def _command(self) -> list[str]:
        server = shlex.join(["busybox", "httpd", "-i", "-h", f"{self.directory}/www"])
        network = [
            f"user,model=virtio-net-pci,restrict=on,ipv6=off,net={NETWORK},host={GATEWAY}",
            f"guestfwd=tcp:{OUTSIDE_SERVER}:80-cmd:{server}",
            *(f"hostfwd=tcp:127.0.0.1:{ours}-{ADDRESS}:{its}" for its, ours in self.ports.items()),
        ]
        disk = str(self.image / "disk").replace(",", ",,")
        return [
            # QEMU must end even if this process is killed.
            *("setpriv", "--pdeathsig", "KILL", "qemu-system-x86_64"),
            *("-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio"),
            *("-M", "q35", "-accel", "tcg", "-cpu", "qemu64", "-smp", "1", "-m", "2048"),
            *("-kernel", f"{self.image}/vmlinuz", "-initrd", f"{self.image}/initrd.img"),
            *("-append", KERNEL_ARGUMENTS, "-device", "virtio-rng-pci"),
            *("-drive", f"file={disk},if=virtio,format=raw,snapshot=on,cache=unsafe"),
            *("-nic", ",".join(network)),
        ]


def free_ports(guest_ports: Sequence[int]) -> dict[int, int]:
    """Choose a different unused loopback port for each port of the guest."""
    with ExitStack() as listeners:
        return {
            port: listeners.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            for port in guest_ports
        }
