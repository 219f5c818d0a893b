"""Runs Cargo for either architecture: `python -m scripts.common.cross ARCHITECTURE ARGUMENT...`."""

import os
import platform
import shutil
import sys
from pathlib import Path

from .cache import cached
from .checks import Failure, run_main
from .command import run
from .debian import INSTALL_TIMEOUT, apt_install

# Debian's names, and those of `uname -m`.
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
CONDA_RUST = "1.94.0"


def triple(architecture: str) -> str:
    return f"{MACHINES[architecture]}-unknown-linux-gnu"


def _conda_rust() -> Path:
    def install(prefix: Path) -> None:
        if not shutil.which("micromamba"):
            targets = " ".join(map(triple, MACHINES))
            raise Failure(f"run `rustup target add {targets}`, or install micromamba")
        names = ["rust", *(f"rust-std-{triple(architecture)}" for architecture in MACHINES)]
        create = ["micromamba", "create", "--quiet", "--yes", "--no-deps", "-c", "conda-forge"]
        packages = [f"{name}={CONDA_RUST}" for name in names]
        run(*create, "--prefix", prefix, *packages, timeout=INSTALL_TIMEOUT)

    return cached("rust", CONDA_RUST, install) / "bin"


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
        variables["RUSTC"] = str(_conda_rust() / "rustc")
    return variables


def main() -> int:
    if len(sys.argv) < 3 or sys.argv[1] not in MACHINES:
        raise Failure(f"name one of {', '.join(MACHINES)}, and then Cargo's arguments")
    os.execvpe("cargo", ["cargo", *sys.argv[2:]], os.environ | cargo_environment(sys.argv[1]))


if __name__ == "__main__":
    run_main(main)
