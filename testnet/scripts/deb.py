"""Builds the Debian package with its systemd unit, shell completions and man pages."""

import hashlib
import shutil
import tempfile
import textwrap
import tomllib
from pathlib import Path
from typing import Any

from .common.cache import cache_dir
from .common.checks import Failure, argument_parser, run_main
from .common.command import run
from .common.cross import MACHINES
from .common.debian import apt_install
from .release.binary import Binary, dotted

REPOSITORY = Path(__file__).resolve().parents[2]
CRATE = REPOSITORY / "node"
PACKAGE_TIMEOUT = 900
COMPLETIONS = {"bash": "starling", "zsh": "_starling", "fish": "starling.fish"}
# The prefix of the assets that `_generate` writes.
GENERATED = "target/release/"


def _crate() -> Any:
    return tomllib.loads((CRATE / "Cargo.toml").read_text(encoding="utf-8"))["package"]


def _generate(binary: Binary, native: Binary, directory: Path) -> None:
    if binary.is_debug:
        system = f"{MACHINES[binary.architecture]}-linux-gnu"
        apt_install(f"binutils-{system.replace('_', '-')}")
        run(f"{system}-strip", "-o", directory / "starling", binary.path, timeout=PACKAGE_TIMEOUT)
    else:
        shutil.copyfile(binary.path, directory / "starling")
    run(native.path, "generate-docs", "--man", directory / "man")
    run("gzip", "-9", "--no-name", "--recursive", directory / "man")
    (directory / "completions").mkdir()
    for shell, name in COMPLETIONS.items():
        script = run(native.path, "completions", shell).stdout
        (directory / "completions" / name).write_text(script, encoding="utf-8")


def stage(binary: Binary, native: Binary, root: Path) -> None:
    """Create `root` with the package's files. `native` writes the man pages and completions."""
    settings = _crate()["metadata"]["deb"]
    with tempfile.TemporaryDirectory(dir=root.parent) as generated:
        _generate(binary, native, Path(generated))
        for pattern, directory, mode in settings["assets"]:
            base = Path(generated) if pattern.startswith(GENERATED) else CRATE
            sources = list(base.glob(pattern.removeprefix(GENERATED)))
            if not sources:
                raise Failure(f"no file matches the asset {pattern} of node/Cargo.toml")
            (root / directory).mkdir(parents=True, exist_ok=True)
            for source in sources:
                target = root / directory / source.name
                if base == CRATE:
                    shutil.copyfile(source, target)
                else:
                    source.rename(target)
                target.chmod(int(mode, 8))
    licence = (CRATE / settings["license-file"][0]).read_text(encoding="utf-8")
    notice = f"Copyright: {settings['copyright']}\n\n{licence}"
    (root / "usr/share/doc/starling/copyright").write_text(notice, encoding="utf-8")


def _depends(binary: Binary) -> str:
    """dpkg-shlibdeps would need the libraries of the binary's architecture."""
    packages = set()
    for library in binary.libraries:
        if library.startswith(("libc.", "libm.", "libdl.", "libpthread.", "librt.", "ld-linux")):
            packages.add(f"libc6 (>= {dotted(binary.glibc)})")
        elif library == "libgcc_s.so.1":
            packages.add("libgcc-s1")
        else:
            raise Failure(
                f"{binary.path} needs {library}, which hosts may lack; link it statically"
            )
    return ", ".join(sorted(packages))


def _control(binary: Binary, version: str, size: int) -> str:
    crate = _crate()
    settings = crate["metadata"]["deb"]
    description = [crate["description"], *textwrap.wrap(settings["extended-description"], 79)]
    fields = {
        "Package": "starling",
        # A tilde sorts a pre-release before its release.
        "Version": f"{version.replace('-', '~')}-1",
        "Architecture": binary.architecture,
        "Priority": "optional",
        "Installed-Size": size // 1024,
        "Depends": settings["depends"].replace("$auto", _depends(binary)),
        **{
            key.title(): settings[key]
            for key in ("section", "maintainer", "recommends", "suggests")
        },
        "Description": "\n ".join(description),
    }
    return "".join(f"{name}: {value}\n" for name, value in fields.items() if value)


def build_deb(binary: Binary, version: str, root: Path, directory: Path) -> Path:
    """Package a staged `root` into `directory`."""
    files = sorted(path for path in root.rglob("*") if path.is_file())
    control = root / "DEBIAN"
    control.mkdir()
    # dpkg-deb refuses an inherited setgid bit.
    control.chmod(0o755)
    for script in (CRATE / _crate()["metadata"]["deb"]["maintainer-scripts"]).iterdir():
        shutil.copyfile(script, control / script.name).chmod(0o755)
    size = sum(path.stat().st_size for path in files)
    (control / "control").write_text(_control(binary, version, size), encoding="utf-8")
    with (control / "md5sums").open("w") as sums:
        for path in files:
            with path.open("rb") as file:
                digest = hashlib.file_digest(file, "md5").hexdigest()
            sums.write(f"{digest}  {path.relative_to(root)}\n")
    deb = directory / f"starling_{version}-1_{binary.architecture}.deb"
    compression = ["-Zzstd", "-z1"] if binary.is_debug else ["-Zxz"]
    run("dpkg-deb", "--root-owner-group", *compression, "-b", root, deb, timeout=PACKAGE_TIMEOUT)
    return deb


def package(binary: Path, docs_binary: Path | None = None) -> Path:
    """Package a binary. The next call for its architecture replaces the returned file.

    A binary of another architecture needs a `docs_binary` that runs on this host.
    """
    packaged, native = Binary.read(binary), Binary.read(docs_binary or binary)
    if not native.is_native:
        raise Failure(f"{native.path} cannot run here; the man pages need a build for this host")
    output = cache_dir("deb")
    with tempfile.TemporaryDirectory(prefix="partial-", dir=output) as scratch:
        root = Path(scratch, "root")
        stage(packaged, native, root)
        built = build_deb(packaged, native.build().version, root, Path(scratch))
        return built.replace(output / built.name)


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
