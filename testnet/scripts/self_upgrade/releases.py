"""Makes other builds of the binary under test, and signed releases that have only an archive."""

import hashlib
import json
import mmap
import shutil
import tarfile
import tempfile
from dataclasses import asdict, replace
from functools import cached_property
from pathlib import Path

from ..common import Failure, run
from ..release.binary import Binary, Build
from ..release.build import manifest, manifest_entry
from ..release.signing import sign, throwaway_key

ARCHIVE = "starling.tar.gz"
CRASH = "kill -KILL $$"


class Releases:
    """All files are in `directory`. `old` is the build under test, and `new` differs in commit."""

    def __init__(self, binary: Path, directory: Path) -> None:
        source = Binary.read(binary)
        self._directory = directory
        self.secret_key = throwaway_key(directory)
        self.public_key = directory / "minisign.pub"
        self.architecture = source.architecture
        self.old = source.build()
        if self.old.commit == "unknown":
            raise Failure(f"{binary} has no commit; build it with STARLING_BUILD_COMMIT set")
        self.new = self.build("new")
        # Each node copies the binary that it runs, so the old one is stripped too.
        run("strip", "-o", directory / self.old.commit, binary)

    def build(self, label: str) -> Build:
        digest = hashlib.sha256(label.encode()).hexdigest()
        return replace(self.old, commit=digest[: len(self.old.commit)])

    def program(self, build: Build) -> Path:
        path = self._directory / build.commit
        if not path.exists():
            shutil.copy(self.program(self.old), path)
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
                while (offset := data.find(self.old.commit.encode())) >= 0:
                    data.seek(offset)
                    data.write(build.commit.encode())
        return path

    @cached_property
    def good(self) -> Path:
        """The release of `new`. Do not change its files."""
        return self._pack(self.program(self.new), self.new, self.architecture)

    def without_containers(self) -> Path:
        """Return a release that mounts a container's root with a wrong option."""
        build = self.build("without containers")
        program = self.program(build)
        program.write_bytes(program.read_bytes().replace(b"off,lowerdir=", b"off,lowerdix="))
        return self._pack(program, build, self.architecture)

    def script(self, agent: str, build: Build | None = None, architecture: str = "") -> Path:
        """Return a release that passes its self-check, and runs a shell command as its agent."""
        build, program = build or self.build(agent), self._directory / "script"
        check = f"[ \"$3\" = upgrade-check ] && exec echo '{json.dumps(asdict(build))}'"
        program.write_text(f"#!/bin/sh\n{check}\n{agent}\n")
        return self._pack(program, build, architecture or self.architecture)

    def _pack(self, program: Path, build: Build, architecture: str) -> Path:
        release = Path(tempfile.mkdtemp(dir=self._directory))
        with tarfile.open(release / ARCHIVE, "w:gz", compresslevel=1) as archive:
            archive.add(program, "starling/bin/starling")
        entry = manifest_entry(release / ARCHIVE, kind="archive", architecture=architecture)
        (release / "manifest.json").write_text(manifest(build, [entry]))
        sign(release / "manifest.json", self.secret_key)
        return release
