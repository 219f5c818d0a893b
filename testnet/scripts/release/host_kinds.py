"""Bare hosts with another SSH server, firewall, network or distribution.

Each has its own /etc, /run and network, so its firewall does not affect this machine.
"""

from pathlib import Path

from ..common import run, wait_until
from ..common.debian import unpacked
from ..network.lab import NatHost
from .packages import debian_13
from .sshd import INSTALL_SUDO, PID_FILE, SSHD, BareHost

DROPBEAR_PACKAGES = ["dropbear-bin", "libtomcrypt1", "libtommath1"]
# Arguments: the packages' files, the host's key and the PID file.
DROPBEAR = """
cp -a "$1/usr/bin" "$1/usr/sbin" "$1/usr/lib" /usr/
dropbearconvert openssh dropbear "$2" "$2.dropbear"
dropbear -r "$2.dropbear" -P "$3"
"""
FIREWALLD = """
mkdir /run/dbus
dbus-daemon --system --fork --nopidfile
setsid --fork firewalld --nofork --nopid --log-target console >/var/log/firewalld.out 2>&1
"""
ONE_TO_ONE = """flush ruleset
table ip nat {{
    chain inward {{ type nat hook prerouting priority -100; iifname eth0 dnat to {private}; }}
    chain outward {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}
}}
"""


class DropbearHost(BareHost):
    @classmethod
    def download(cls) -> None:
        super().download()
        unpacked(*DROPBEAR_PACKAGES)

    def start_ssh_server(self) -> None:
        self.shell(INSTALL_SUDO, unpacked("sudo"))
        self.shell(DROPBEAR, unpacked(*DROPBEAR_PACKAGES), self.disk / "host_key", PID_FILE)


class UfwHost(BareHost):
    """It admits only SSH."""

    def power_on(self) -> None:
        super().power_on()
        self.shell("ufw default deny; ufw allow 22/tcp; ufw --force enable")


class FirewalldHost(BareHost):
    """Its default zone admits only SSH and DHCPv6."""

    def power_on(self) -> None:
        super().power_on()
        self.shell(FIREWALLD)
        wait_until("firewalld", lambda: self.shell("firewall-cmd --state"), 180)


class CloudHost(BareHost, NatHost):
    """A router maps all ports of its `address` to a private one, which no other host reaches."""

    def power_on(self) -> None:
        super().power_on()
        private = f"172.16.0.{10 + self.number}"
        self.shell(
            f"ip -4 address flush dev eth0; ip address add {private}/24 dev eth0\n"
            "ip route add default via 172.16.0.1"
        )
        router = ["nsenter", "-t", str(self.router.pid), "-n"]
        run(*router, "nft", "-f", "-", stdin=ONE_TO_ONE.format(private=private))


class Debian13Host(BareHost):
    """It lacks restic, e2fsprogs and git."""

    @classmethod
    def download(cls) -> None:
        debian_13()

    def distribution(self) -> Path:
        return debian_13()

    def start_ssh_server(self) -> None:
        self.shell(SSHD, "/usr/sbin/sshd", self.disk / "host_key")
