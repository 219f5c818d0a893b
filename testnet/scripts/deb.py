"""Builds the Debian package with its systemd unit, shell completions and man pages."""

import shutil
import tempfile
from pathlib import Path

from .common.cache import cache_dir, cached
from .common.checks import Failure, argument_parser, run_main
from .common.command import run
from .common.debian import apt_install

REPOSITORY = Path(__file__).resolve().parents[2]
CARGO_DEB_VERSION = "3.8.0"
INSTALL_TIMEOUT = 3600
PACKAGE_TIMEOUT = 900
COMPLETIONS = {"bash": "starling", "zsh": "_starling", "fish": "starling.fish"}


def cargo_deb() -> Path:
    """Return cargo-deb from PATH, or compile it into the cache once."""
    if found := shutil.which("cargo-deb"):
        return Path(found)

    def install(root: Path) -> None:
        command = ["cargo", "install", "--debug", "--locked", f"cargo-deb@{CARGO_DEB_VERSION}"]
        run(
            *command, "--root", root, "--target-dir", root.parent / "build", timeout=INSTALL_TIMEOUT
        )

    return cached("cargo-deb", CARGO_DEB_VERSION, install) / "bin/cargo-deb"


def package(binary: Path) -> Path:
    """Package a binary that runs on this host. The next call replaces the returned file."""
    apt_install("binutils", "dpkg-dev", "xz-utils")
    tool = cargo_deb()
    output = cache_dir("deb")
    with tempfile.TemporaryDirectory(prefix="partial-", dir=output) as target:
        # cargo-deb looks for the assets under target/release/ in CARGO_TARGET_DIR.
        release = Path(target, "release")
        (release / "completions").mkdir(parents=True)
        run("strip", "-o", release / "starling", binary)
        run(binary, "generate-docs", "--man", release / "man")
        run("gzip", "-9", "--no-name", "--recursive", release / "man")
        for shell, name in COMPLETIONS.items():
            script = run(binary, "completions", shell).stdout
            (release / "completions" / name).write_text(script, encoding="utf-8")
        # The system's xz is much faster than the one in an unoptimized cargo-deb.
        options = ["--no-build", "--no-strip", "--fast", "--compress-system", "--locked"]
        env = {"CARGO_TARGET_DIR": target}
        run(tool, "-p", "starling", *options, env=env, cwd=REPOSITORY, timeout=PACKAGE_TIMEOUT)
        built = list(Path(target, "debian").glob("*.deb"))
        if len(built) != 1:
            raise Failure(f"expected one package from cargo-deb, found {len(built)}")
        return built[0].replace(output / built[0].name)


def main() -> int:
    parser = argument_parser("deb", __doc__)
    parser.add_argument(
        "--output",
        type=Path,
        default=REPOSITORY / "target/debian",
        metavar="DIR",
        help="where to put the package (default: target/debian)",
    )
    args = parser.parse_args()
    try:
        args.output.mkdir(parents=True, exist_ok=True)
        print(shutil.copy(package(args.starling), args.output))
    except OSError as error:
        raise Failure(f"cannot write the package: {error}") from error
    return 0


if __name__ == "__main__":
    run_main(main)
