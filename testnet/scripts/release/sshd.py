"""Hosts that have only sshd and sudo, and the laptop that reaches them."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..backups.repositories import install_sshd
from ..common import apt_install, image_archive, run, scratch_dir, wait_until
from ..common.command import Arg, Result
from ..common.debian import unpacked
from ..common.hosts import HOST_PACKAGES, Host, create_lan, shut_down
from ..common.namespaces import private_namespaces
from ..network.lab import own_resolv_conf

# Arguments: the host's disk, the laptop's home, sshd, and sudo's files. What the host installs goes
# to its own disk. It cannot see the laptop's files.
BOOT = """
cd "$1"
for path in usr etc var/lib var/cache var/log; do
    mkdir -p upper/$path work/$path
    mount -t overlay -o lowerdir=/$path,upperdir=upper/$path,workdir=work/$path overlay /$path
done
mkdir -p data /var/lib/starling /run/sshd
mount --bind data /var/lib/starling
if [ ! -e host_key ]; then
    rm -f /usr/bin/starling /usr/local/bin/starling
    cp -a "$4/usr/bin" "$4/usr/libexec" /usr/
    cp "$4/etc/pam.d/sudo" /etc/pam.d/
    useradd --home-dir / --password '*' pi
    id sshd || useradd --system sshd
    echo 'pi ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
    echo "127.0.1.1 $(hostname)" >>/etc/hosts
    ssh-keygen -q -t ed25519 -N '' -f host_key
    cp "$2/key.pub" .
    sync -f .
fi
mount -t tmpfs tmpfs "$2"
"$3" -f /dev/null -h "$1/host_key" -o "AuthorizedKeysFile=$1/key.pub" -o StrictModes=no
"""


class BareHost(Host):
    """Its agent uses the default paths, once something has installed it."""

    def power_on(self) -> None:
        super().power_on()
        laptop = self.directory.parent / "laptop"
        self.shell(BOOT, self.disk, laptop, install_sshd(), unpacked("sudo"))
        wait_until("sshd to listen", self.path(Path("/run/sshd.pid")).exists)
        self.socket = self.path(Path("/run/starling/api.sock"))
        self.env, self.flags = {"STARLING_CONTEXT": "local"}, []

    def shell(self, script: str, *args: Arg) -> str:
        return run(*self.prefix, "sh", "-ec", script, "sh", *args).stdout

    @property
    def login(self) -> str:
        return f"pi@{self.address}"

    @property
    def is_installed(self) -> bool:
        return any(self.path(Path(p, "bin/starling")).exists() for p in ("/usr", "/usr/local"))


@dataclass(frozen=True)
class Laptop:
    home: Path
    # Each has its own contexts.
    user: str = "admin"

    def shell(self, script: str, *args: Arg, check: bool = True) -> Result:
        env = {
            "PATH": f"{self.home.parent}:{os.environ['PATH']}",
            "XDG_CONFIG_HOME": str(self.home / self.user),
        }
        argv = ["sh", "-ec", script, "sh", *args]
        return run(*argv, check=check, env=env, cwd=self.home / "app", timeout=600)

    def cli(self, *args: Arg, check: bool = True) -> Result:
        return self.shell('exec starling "$@"', *args, check=check)

    def json(self, *args: Arg) -> Any:
        return json.loads(self.cli("--json", *args).stdout)

    def error(self, *args: Arg) -> str:
        """Return the code of a command that must fail."""
        result = self.cli("--json", *args, check=False)
        errors = [line for line in result.stderr.splitlines() if line.startswith("{")]
        assert result.returncode != 0 and errors, result
        return str(json.loads(errors[0])["error"]["code"])


@contextmanager
def bare_hosts(binary: Path, count: int) -> Iterator[tuple[Laptop, list[BareHost]]]:
    apt_install(*HOST_PACKAGES, "binutils", "curl")
    install_sshd()
    unpacked("sudo")
    image_archive("busybox")
    with private_namespaces(), scratch_dir() as scratch, ExitStack() as cleanup:
        # This also makes /etc private.
        cleanup.enter_context(own_resolv_conf(scratch))
        home = scratch / "laptop"
        (home / "app").mkdir(parents=True)
        run("strip", "-o", scratch / "starling", binary)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "key")
        Path("/etc/ssh/ssh_config").write_text(
            f"IdentityFile {home}/key\nUserKnownHostsFile {home}/known_hosts\nBatchMode yes\n"
        )
        create_lan()
        hosts = [BareHost(scratch / "starling", scratch, n + 1, 6 << 30) for n in range(count)]
        with (home / "known_hosts").open("w") as known:
            for host in hosts:
                cleanup.callback(shut_down, host)
                host.power_on()
                known.write(f"{host.address} {host.path(host.disk / 'host_key.pub').read_text()}")
        yield Laptop(home), hosts
