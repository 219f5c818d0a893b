"""Build a signed release. Without --amd64 or --arm64, compile the dist profile for both."""

import argparse
import os
import subprocess
import tempfile
from pathlib import Path

from ..common.checks import Failure, executable, run_main
from ..common.cross import MACHINES, cargo_environment, triple
from ..deb import REPOSITORY
from .build import build_release, check_output
from .signing import write_public_key


def compile_all() -> dict[str, Path]:
    target = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve()
    command = ["cargo", "build", "--locked", "--profile=dist", "--package=starling"]
    command.append(f"--target-dir={target}")
    environments = {architecture: cargo_environment(architecture) for architecture in MACHINES}
    for architecture, variables in environments.items():
        if subprocess.run(command, cwd=REPOSITORY, env=os.environ | variables).returncode != 0:
            raise Failure(f"the build for {architecture} failed")
    return {name: target / triple(name) / "dist/starling" for name in MACHINES}


def main() -> int:
    parser = argparse.ArgumentParser(prog="cargo testnet release", description=__doc__)
    parser.add_argument(
        "--key", required=True, type=Path, metavar="FILE", help="the minisign secret key"
    )
    parser.add_argument(
        "--output",
        type=Path,
        default=REPOSITORY / "target/publish",
        metavar="DIR",
        help="a new or empty directory (default: target/publish)",
    )
    for name in MACHINES:
        parser.add_argument(
            f"--{name}", type=executable, metavar="BINARY", help="package this, and compile nothing"
        )
    args = parser.parse_args()
    binaries = {name: path for name in MACHINES if (path := getattr(args, name))}
    try:
        if not binaries:
            # Report a wrong directory or key before the long build.
            check_output(args.output)
            with tempfile.TemporaryDirectory() as scratch:
                write_public_key(args.key, Path(scratch, "minisign.pub"))
            binaries = compile_all()
        build_release(binaries, args.output, args.key)
    except OSError as error:
        raise Failure(f"cannot build the release: {error}") from error
    print(args.output)
    return 0


if __name__ == "__main__":
    run_main(main)
