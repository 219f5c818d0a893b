"""Debian packages for hosts that have no internet."""

import hashlib
import shlex
from pathlib import Path

from ..common import apt_install, cached, debian_mirror, run
from ..common.cache import locked
from ..common.debian import APT_GET, BASE_OPTIONS, INSTALL_TIMEOUT

DOWNLOAD = shlex.join([*APT_GET, "install", "--download-only", "restic", "e2fsprogs", "git"])
DEBIAN_13 = [
    *BASE_OPTIONS[:-1],
    "--include=openssh-server,sudo",
    "--skip=cleanup/apt",
    f'--customize-hook=chroot "$1" {DOWNLOAD}',
    BASE_OPTIONS[-1],
    "trixie",
]


def debian_13() -> Path:
    """Return a minimal root with sshd and sudo. apt has downloaded what `node add` installs."""

    def build(root: Path) -> None:
        apt_install("mmdebstrap")
        command = ["unshare", "--mount", "mmdebstrap", "--mode=root", *DEBIAN_13]
        run(*command, root, debian_mirror(), timeout=INSTALL_TIMEOUT)

    return cached("debian-13", DEBIAN_13, build)


def apt_repository(package: str) -> Path:
    """Return an unsigned flat repository that has only this package."""

    def build(directory: Path) -> None:
        directory.mkdir()
        with locked("apt"):
            run(*APT_GET, "update", check=False, timeout=INSTALL_TIMEOUT)
            run(*APT_GET, "download", package, cwd=directory, timeout=INSTALL_TIMEOUT)
        [archive] = directory.iterdir()
        digest = hashlib.sha256(archive.read_bytes()).hexdigest()
        (directory / "Packages").write_text(
            run("dpkg-deb", "--field", archive).stdout
            + f"Filename: ./{archive.name}\nSize: {archive.stat().st_size}\nSHA256: {digest}\n"
        )

    return cached(f"{package}-repository", package, build)
