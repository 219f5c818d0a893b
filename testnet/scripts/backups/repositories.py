"""Empty restic repositories of each kind. The servers run outside the hosts, and outlive them."""

import secrets
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..common import Arg, Failure, apt_install, run, wait_until
from ..common.conda import conda_program
from ..common.debian import unpacked
from ..common.hosts import GATEWAY, Host
from .cheap_key import create_repository

S3_PORT = 9000
S3_KEY_ID = "testnet"
S3_SECRET = "s3-secret-of-the-test"
SSH_PORT = 22022
SSH_UID = 64022
# Arguments: a passwd file and a command.
AS_SSH_USER = f"""
mount --bind "$0" /etc/passwd
exec setpriv --reuid={SSH_UID} --regid={SSH_UID} --clear-groups "$@"
"""


@dataclass(frozen=True)
class Repository:
    url: str
    password_file: Path
    # The repository's directory as this process reaches it.
    files: Path
    credentials: Sequence[Arg] = ()

    @property
    def password(self) -> str:
        return self.password_file.read_text().strip()

    @property
    def access(self) -> list[Arg]:
        return ["--password-file", self.password_file, *self.credentials]

    @property
    def flags(self) -> list[Arg]:
        """Return the flags for a cluster that is not configured to use the repository."""
        return ["--repository", self.url, *self.access]

    def packs(self) -> list[Path]:
        """Return the data files, smallest first."""
        return sorted(self.files.glob("data/*/*"), key=lambda pack: pack.stat().st_size)

    def stored_bytes(self) -> int:
        return sum(pack.stat().st_size for pack in self.packs())


def flip_a_byte(pack: Path) -> None:
    content = bytearray(pack.read_bytes())
    content[len(content) // 2] ^= 1
    pack.write_bytes(content)


def install_rclone() -> Path:
    return conda_program("rclone", "rclone=1.73.3")


def install_recent_restic() -> Path:
    return conda_program("restic", "restic=0.18.1")


def install_sshd() -> Path:
    """Installing the package would start a server on this machine."""
    apt_install("libwrap0", "openssh-client")
    return unpacked("openssh-server") / "usr/sbin/sshd"


def path_repository(host: Host) -> Repository:
    """Return a directory that only this host has."""
    directory = _directory_with_password(host.directory)
    path = host.disk / directory.name
    return Repository(str(path), directory / "password", host.path(path))


def initialized(repository: Repository) -> Repository:
    """Initialize an unused repository, so that it costs restic less CPU time."""
    create_repository(repository.files, repository.password)
    # The SFTP server is not root.
    run("chown", "-R", f"--reference={repository.password_file.parent}", repository.files)
    return repository


def quick_repository(host: Host) -> Repository:
    """Return one that is already initialized, and costs restic less CPU time."""
    repository = path_repository(host)
    create_repository(repository.files, repository.password)
    return repository


def nas_repository(scratch: Path) -> Repository:
    """Return a quick one that every host has at the same path."""
    directory = _directory_with_password(scratch)
    files, password = directory / "files", directory / "password"
    create_repository(files, password.read_text().strip())
    return Repository(str(files), password, files)


@contextmanager
def s3_repository(scratch: Path) -> Iterator[Repository]:
    directory = _directory_with_password(scratch)
    bucket = directory / "buckets/backups"
    bucket.mkdir(parents=True)
    options = [f"--addr={GATEWAY}:{S3_PORT}", f"--auth-key={S3_KEY_ID},{S3_SECRET}"]
    options += [f"--config={directory}/rclone.conf", f"--cache-dir={directory}/cache"]
    keys = [f"--env=AWS_ACCESS_KEY_ID={S3_KEY_ID}", f"--env=AWS_SECRET_ACCESS_KEY={S3_SECRET}"]
    url = f"s3:http://{GATEWAY}:{S3_PORT}/{bucket.name}"
    with _server(directory, S3_PORT, install_rclone(), "serve", "s3", *options, bucket.parent):
        yield Repository(url, directory / "password", bucket, keys)


@contextmanager
def sftp_repository(scratch: Path) -> Iterator[Repository]:
    """The server runs as an ordinary user, who exists only in its mount namespace."""
    directory = _directory_with_password(scratch)
    sshd = shutil.copy(install_sshd(), directory)
    for key in ("host", "client"):
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / key)
    host_key = (directory / "host.pub").read_text()
    (directory / "known_hosts").write_text(f"[{GATEWAY}]:{SSH_PORT} {host_key}")
    (directory / "sshd_config").write_text(
        f"ListenAddress {GATEWAY}:{SSH_PORT}\nHostKey {directory}/host\nPidFile none\n"
        f"AuthorizedKeysFile {directory}/client.pub\nAuthenticationMethods publickey\n"
        "StrictModes no\nSubsystem sftp internal-sftp\n"
    )
    (directory / "passwd").write_text(f"vault:*:{SSH_UID}:{SSH_UID}::{directory}:/bin/false\n")
    run("chown", str(SSH_UID), directory, directory / "host")
    as_user = ["unshare", "--mount", "sh", "-ec", AS_SSH_USER, f"{directory}/passwd"]
    keys = [f"--ssh-key={directory}/client", f"--ssh-known-hosts={directory}/known_hosts"]
    url = f"sftp://vault@{GATEWAY}:{SSH_PORT}/{directory}/files"
    with _server(directory, SSH_PORT, *as_user, sshd, "-De", "-f", directory / "sshd_config"):
        yield Repository(url, directory / "password", directory / "files", keys)


def _directory_with_password(parent: Path) -> Path:
    directory = Path(tempfile.mkdtemp(prefix="repository-", dir=parent))
    (directory / "password").write_text(f"{secrets.token_hex()}\n")
    return directory


@contextmanager
def _server(directory: Path, port: int, *argv: Arg) -> Iterator[None]:
    log = directory / "server.log"

    def listens() -> bool:
        try:
            socket.create_connection((GATEWAY, port), timeout=1).close()
        except OSError as error:
            raise Failure(f"{error}\n{log.read_text()}") from error
        return True

    with (
        log.open("w") as output,
        subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as server,
    ):
        try:
            wait_until("the repository's server", listens, interval=0.05)
            yield
        finally:
            server.kill()
