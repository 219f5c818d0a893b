"""Installs programs from conda-forge."""

import shutil
from pathlib import Path

from .cache import cached
from .checks import Failure
from .command import run
from .debian import INSTALL_TIMEOUT


def conda_program(name: str, package: str) -> Path:
    """Return the path of a program in a cached installation of `PACKAGE=VERSION`."""

    def build(prefix: Path) -> None:
        if not shutil.which("micromamba"):
            raise Failure(f"install micromamba; this test needs {package} from conda-forge")
        create = ["micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge"]
        run(*create, "--prefix", prefix, package, timeout=INSTALL_TIMEOUT)

    return cached(name, package, build) / "bin" / name
