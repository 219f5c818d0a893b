"""Hosts that have only sshd and sudo, and the laptop that reaches them."""

import json
import os
from collections.abc import Iterator, Sequence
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

PID_FILE = Path("/run/sshd.pid")

# Arguments: the host's disk, the laptop's home, and the root of the host's distribution. What the
# host installs goes to its own disk. It cannot see the laptop's files.
BOOT = """
cd "$1"
for path in usr etc var/lib var/cache var/log; do
    mkdir -p upper/$path work/$path
    mount -t overlay -o lowerdir=$3/$path,upperdir=upper/$path,workdir=work/$path overlay /$path
done
mkdir -p data /var/lib/starling /run/sshd
mount --bind data /var/lib/starling
rm -f /usr/bin/starling /usr/local/bin/starling
useradd --home-dir /var/lib/pi --password '*' pi
id sshd || useradd --system sshd
echo 'pi ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
echo "127.0.1.1 $(hostname)" >>/etc/hosts
ssh-keygen -q -t ed25519 -N '' -f host_key
for user in pi root; do install -D -m 644 "$2/key.pub" /var/lib/$user/.ssh/authorized_keys; done
mount -t tmpfs tmpfs "$2"
"""
INSTALL_SUDO = 'cp -a "$1/usr/bin" "$1/usr/libexec" /usr/; cp "$1/etc/pam.d/sudo" /etc/pam.d/'
SSHD = '"$1" -f /dev/null -h "$2" -o AuthorizedKeysFile=/var/lib/%u/.ssh/authorized_keys'


class BareHost(Host):
    """It boots once. Its agent uses the default paths, once something has installed it."""

    @classmethod
    def download(cls) -> None:
        """Fetch what it needs, while there is a network."""
        # With these, `node add` has no package to install.
        apt_install("git", "restic")
        install_sshd()
        unpacked("sudo")

    def distribution(self) -> Path:
        return Path("/")

    def power_on(self) -> None:
        super().power_on()
        self.shell(BOOT, self.disk, self.directory.parent / "laptop", self.distribution())
        self.start_ssh_server()
        wait_until("the SSH server to listen", self.path(PID_FILE).exists)
        self.socket = self.path(Path("/run/starling/api.sock"))
        self.env, self.flags = {"STARLING_CONTEXT": "local"}, []

    def start_ssh_server(self) -> None:
        self.shell(INSTALL_SUDO, unpacked("sudo"))
        self.shell(SSHD, install_sshd(), self.disk / "host_key")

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

    @property
    def env(self) -> dict[str, str]:
        return {
            "PATH": f"{self.home.parent}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "XDG_CONFIG_HOME": str(self.home / self.user),
        }

    def shell(self, script: str, *args: Arg, check: bool = True) -> Result:
        argv = ["sh", "-ec", script, "sh", *args]
        return run(*argv, check=check, env=self.env, cwd=self.home / "app", timeout=600)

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
def bare_hosts(
    binary: Path, kinds: int | Sequence[type[BareHost]]
) -> Iterator[tuple[Laptop, list[BareHost]]]:
    """`kinds` has the kind of each host, or is the number of ordinary ones."""
    if isinstance(kinds, int):
        kinds = [BareHost] * kinds
    apt_install(*HOST_PACKAGES, "binutils", "curl", "openssh-client")
    for kind in set(kinds):
        kind.download()
    image_archive("busybox")
    with private_namespaces(), scratch_dir() as scratch, ExitStack() as cleanup:
        # This also makes /etc private.
        cleanup.enter_context(own_resolv_conf(scratch))
        home = scratch / "laptop"
        (home / "app").mkdir(parents=True)
        os.environ |= {"DOCKER_HOST": f"unix://{home}/docker.sock", "KUBECONFIG": f"{home}/kube"}
        run("strip", "-o", scratch / "starling", binary)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "key")
        Path("/etc/ssh/ssh_config").write_text(
            f"IdentityFile {home}/key\nUserKnownHostsFile {home}/known_hosts\nBatchMode yes\n"
        )
        create_lan()
        hosts = [kind(scratch / "starling", scratch, n, 6 << 30) for n, kind in enumerate(kinds, 1)]
        with (home / "known_hosts").open("w") as known:
            for host in hosts:
                cleanup.callback(shut_down, host)
                host.power_on()
                known.write(f"{host.address} {host.path(host.disk / 'host_key.pub').read_text()}")
        yield Laptop(home), hosts
