"""Runs Cargo for either architecture: `python -m scripts.common.cross ARCHITECTURE ARGUMENT...`."""

import os
import platform
import shutil
import sys
from pathlib import Path

from .checks import Failure, run_main
from .command import run
from .debian import INSTALL_TIMEOUT, apt_install

# Debian's names, and those of `uname -m`.
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}


def triple(architecture: str) -> str:
    return f"{MACHINES[architecture]}-unknown-linux-gnu"


def cargo_environment(architecture: str) -> dict[str, str]:
    """Install a toolchain, and return the variables that make Cargo use it.

    The output is in a directory named `triple(architecture)` below the target directory.
    """
    machine, target = MACHINES[architecture], triple(architecture)
    variables = {"CARGO_BUILD_TARGET": target}
    if machine == platform.machine():
        return variables
    compiler, suffix = f"{machine}-linux-gnu-gcc", target.replace("-", "_")
    apt_install(f"gcc-{machine.replace('_', '-')}-linux-gnu", f"libc6-dev-{architecture}-cross")
    variables |= {f"CC_{suffix}": compiler, f"CARGO_TARGET_{suffix.upper()}_LINKER": compiler}
    library = run("rustc", "--print", "target-libdir", "--target", target).stdout.strip()
    if not Path(library).is_dir():
        if not shutil.which("rustup"):
            raise Failure(f"install Rust's standard library for {target}, or install rustup")
        run("rustup", "target", "add", target, timeout=INSTALL_TIMEOUT)
    return variables


def main() -> int:
    if len(sys.argv) < 3 or sys.argv[1] not in MACHINES:
        raise Failure(f"name one of {', '.join(MACHINES)}, and then Cargo's arguments")
    os.execvpe("cargo", ["cargo", *sys.argv[2:]], os.environ | cargo_environment(sys.argv[1]))


if __name__ == "__main__":
    run_main(main)
