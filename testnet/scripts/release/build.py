"""Turns binaries into a signed release directory."""

import fcntl
import hashlib
import json
import os
import shutil
import tarfile
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

from .. import deb
from ..common.cache import cache_dir, locked
from ..common.checks import Failure
from .binary import Binary, Build, dotted
from .signing import sign, throwaway_key, write_public_key

GLIBC_FLOOR = (2, 34)
INSTALLER = deb.CRATE / "packaging/install.sh"


def check_output(output: Path) -> None:
    if output.exists() and any(output.iterdir()):
        raise Failure(f"{output} is not empty; remove it, or name another directory with --output")


def _read(architecture: str, path: Path) -> Binary:
    binary = Binary.read(path)
    if binary.architecture != architecture:
        raise Failure(f"{path} is built for {binary.architecture}, not {architecture}")
    if binary.glibc > GLIBC_FLOOR:
        raise Failure(
            f"{path} needs glibc {dotted(binary.glibc)}, and a release must run on "
            f"{dotted(GLIBC_FLOOR)}; build on Debian 12, or find the symbol with `readelf -Ws`"
        )
    return binary


def _build_archive(binary: Binary, version: str, root: Path, directory: Path) -> Path:
    def normalise(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.name = member.name.replace("zsh/vendor-completions", "zsh/site-functions")
        return member

    name = f"starling-{version}-linux-{binary.architecture}"
    path = directory / f"{name}.tar.gz"
    level = 0 if binary.is_debug else 9
    with tarfile.open(path, "w:gz", compresslevel=level, format=tarfile.GNU_FORMAT) as archive:
        for part in ("bin", "share"):
            archive.add(root / "usr" / part, f"{name}/{part}", filter=normalise)
    return path


def _compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def manifest_entry(path: Path, **fields: str) -> str:
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    return _compact({"name": path.name, **fields, "size": path.stat().st_size, "sha256": digest})


def manifest(build: Build, entries: list[str]) -> str:
    """install.sh needs each entry on a line of its own."""
    glibc = dotted(GLIBC_FLOOR)
    header = {"format": 1, "version": build.version, "commit": build.commit, "glibc": glibc}
    return _compact(header).removesuffix("}") + ',"files":[\n' + ",\n".join(entries) + "\n]}\n"


def build_release(binaries: Mapping[str, Path], output: Path, secret_key: Path) -> None:
    """Write a release into a new or empty directory. One binary must run on this host."""
    check_output(output)
    inputs = [_read(architecture, path) for architecture, path in sorted(binaries.items())]
    native = next((binary for binary in inputs if binary.is_native), None)
    if native is None:
        raise Failure("also name a binary for this host's architecture, to write the man pages")
    build = native.build()
    for binary in inputs:
        if binary is not native and not binary.is_from(build):
            raise Failure(f"{binary.path} is not Starling {build}; build both from one commit")

    output.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="partial-", dir=output) as scratch:
        files = Path(scratch, "files")
        files.mkdir()
        key = write_public_key(secret_key, files / "minisign.pub")
        installer = files / "install.sh"
        installer.write_text(
            INSTALLER.read_text().replace("RELEASE_KEY=''", f"RELEASE_KEY='{key}'")
        )
        installer.chmod(0o755)
        entries = []
        for binary in inputs:
            root = Path(scratch, binary.architecture)
            deb.stage(binary, native, root)
            for kind, pack in (("archive", _build_archive), ("deb", deb.build_deb)):
                path = pack(binary, build.version, root, files)
                entries.append(manifest_entry(path, kind=kind, architecture=binary.architecture))
        entries.append(manifest_entry(installer, kind="installer"))
        (files / "manifest.json").write_text(manifest(build, entries))
        sign(files / "manifest.json", secret_key)
        for path in files.iterdir():
            path.rename(output / path.name)


@cache
def debug_release(binary: Path) -> Path:
    """Return a shared release of one binary. Its secret key is `../minisign.key`.

    Do not change its files. Building one deletes those that no running process has asked for.
    """
    sources = [binary, Path(__file__), Path(deb.__file__), *sorted(INSTALLER.parent.rglob("*"))]
    inputs = [(path.resolve(), path.stat().st_size, path.stat().st_mtime_ns) for path in sources]
    entry = cache_dir("releases") / hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    with locked("releases"):
        if not (entry / "release").exists():
            for old in entry.parent.iterdir():
                with (old / "in-use").open("w") as lock, suppress(BlockingIOError):
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(old)
            entry.mkdir()
            binaries = {Binary.read(binary).architecture: binary}
            build_release(binaries, entry / "partial", throwaway_key(entry))
            (entry / "partial").rename(entry / "release")
        # The descriptor stays open until this process exits.
        fcntl.flock(os.open(entry / "in-use", os.O_CREAT | os.O_RDONLY, 0o644), fcntl.LOCK_SH)
    return entry / "release"
