"""Empty restic repositories of each kind. The servers run outside the hosts, and outlive them."""

import secrets
import shutil
import socket
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from ..common import Arg, Failure, apt_install, run, wait_until
from ..common.conda import conda_program
from ..common.debian import unpacked
from ..common.hosts import GATEWAY, Host
from .cheap_key import create_repository

S3_PORT = 9000
MINIO_PORT = 9001
S3_KEY_ID = "testnet"
S3_SECRET = "s3-secret-of-the-test"
SSH_PORT = 22022
SSH_UID = 64022
# Arguments: a passwd file and a command.
AS_SSH_USER = f"""
mount --bind "$0" /etc/passwd
exec setpriv --reuid={SSH_UID} --regid={SSH_UID} --clear-groups --pdeathsig=KILL "$@"
"""
S3_KEYS = [f"--env=AWS_ACCESS_KEY_ID={S3_KEY_ID}", f"--env=AWS_SECRET_ACCESS_KEY={S3_SECRET}"]


class Server:
    """A repository's server. It runs during a `with` block, and can be stopped in between."""

    def __init__(
        self, directory: Path, address: tuple[str, int], *argv: Arg, ready_path: str | None = None
    ) -> None:
        self.address = address
        self._argv = argv
        self._log = directory / "server.log"
        self._ready_path = ready_path
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        with self._log.open("a") as log:
            self._process = subprocess.Popen(
                self._argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        wait_until("the repository's server", self._is_ready, interval=0.05)

    def stop(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()
            self._process = None

    def _is_ready(self) -> bool:
        host, port = self.address
        try:
            if self._ready_path:
                urllib.request.urlopen(f"http://{host}:{port}{self._ready_path}", timeout=5).close()
            else:
                socket.create_connection(self.address, timeout=1).close()
        except OSError as error:
            raise Failure(f"{error}\n{self._log.read_text()}") from error
        return True


@dataclass(frozen=True)
class Repository:
    url: str
    password_file: Path
    # The repository's directory as this process reaches it.
    files: Path
    credentials: Sequence[Arg] = ()
    server: Server | None = None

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


def install_minio() -> Path:
    return conda_program("minio", "minio-server=2025.01.20.14.49.07")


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
    url = f"s3:http://{GATEWAY}:{S3_PORT}/{bucket.name}"
    argv: list[Arg] = [install_rclone(), "serve", "s3", *options, bucket.parent]
    with Server(directory, (GATEWAY, S3_PORT), *argv) as server:
        yield Repository(url, directory / "password", bucket, S3_KEYS, server)


@contextmanager
def minio_repository(scratch: Path) -> Iterator[Repository]:
    """Unlike rclone, MinIO enforces If-None-Match. Each object is a directory in `files`."""
    directory = _directory_with_password(scratch)
    bucket = directory / "buckets/backups"
    bucket.mkdir(parents=True)
    env = [f"MINIO_ROOT_USER={S3_KEY_ID}", f"MINIO_ROOT_PASSWORD={S3_SECRET}", f"HOME={directory}"]
    env += ["MINIO_BROWSER=off", "MINIO_UPDATE=off"]
    options = ["--quiet", f"--address={GATEWAY}:{MINIO_PORT}"]
    argv: list[Arg] = ["env", *env, install_minio(), "server", *options, bucket.parent]
    url = f"s3:http://{GATEWAY}:{MINIO_PORT}/{bucket.name}"
    address, ready = (GATEWAY, MINIO_PORT), "/minio/health/cluster"
    with Server(directory, address, *argv, ready_path=ready) as server:
        yield Repository(url, directory / "password", bucket, S3_KEYS, server)


@contextmanager
def sftp_repository(scratch: Path, on: Host | None = None) -> Iterator[Repository]:
    """The server runs as an ordinary user, who exists only in its mount namespace.

    Its PID namespace ends the sessions with it. `on` puts it in that host's network.
    """
    address, network = (on.address, on.prefix[:4]) if on else (GATEWAY, [])
    directory = _directory_with_password(scratch)
    sshd = shutil.copy(install_sshd(), directory)
    for key in ("host", "client"):
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / key)
    host_key = (directory / "host.pub").read_text()
    (directory / "known_hosts").write_text(f"[{address}]:{SSH_PORT} {host_key}")
    (directory / "sshd_config").write_text(
        f"ListenAddress {address}:{SSH_PORT}\nHostKey {directory}/host\nPidFile none\n"
        f"AuthorizedKeysFile {directory}/client.pub\nAuthenticationMethods publickey\n"
        "StrictModes no\nSubsystem sftp internal-sftp\n"
    )
    (directory / "passwd").write_text(f"vault:*:{SSH_UID}:{SSH_UID}::{directory}:/bin/false\n")
    run("chown", str(SSH_UID), directory, directory / "host")
    unshare = [*network, "unshare", "--pid", "--mount-proc", "--kill-child"]
    as_user = [*unshare, "sh", "-ec", AS_SSH_USER, f"{directory}/passwd"]
    keys = [f"--ssh-key={directory}/client", f"--ssh-known-hosts={directory}/known_hosts"]
    url = f"sftp://vault@{address}:{SSH_PORT}/{directory}/files"
    argv: list[Arg] = [*as_user, sshd, "-De", "-f", directory / "sshd_config"]
    with Server(directory, (address, SSH_PORT), *argv) as server:
        yield Repository(url, directory / "password", directory / "files", keys, server)


def _directory_with_password(parent: Path) -> Path:
    directory = Path(tempfile.mkdtemp(prefix="repository-", dir=parent))
    (directory / "password").write_text(f"{secrets.token_hex()}\n")
    return directory
