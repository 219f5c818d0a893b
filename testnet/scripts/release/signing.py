"""Runs minisign."""

import shutil
import subprocess
from pathlib import Path

from ..common import Arg, Failure, apt_install


def _minisign(secret_key: Path, *arguments: Arg) -> None:
    if not shutil.which("minisign"):
        apt_install("minisign")
    # It inherits the terminal, to ask for the key's password.
    if subprocess.run(["minisign", *arguments, "-s", secret_key]).returncode != 0:
        raise Failure(
            f"minisign cannot use the secret key {secret_key}; see node/docs/releasing.md"
        )


def throwaway_key(directory: Path) -> Path:
    """Write minisign.key, without a password, and minisign.pub. Return the former."""
    secret_key = directory / "minisign.key"
    _minisign(secret_key, "-G", "-W", "-p", directory / "minisign.pub")
    return secret_key


def write_public_key(secret_key: Path, path: Path) -> str:
    """Return the key in base64."""
    _minisign(secret_key, "-R", "-p", path)
    return path.read_text().split()[-1]


def sign(path: Path, secret_key: Path) -> None:
    _minisign(secret_key, "-S", "-m", path)
