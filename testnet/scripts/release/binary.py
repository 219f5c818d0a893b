"""Inspects a Starling binary of either architecture."""

import json
import mmap
import platform
import re
from dataclasses import dataclass
from pathlib import Path

from ..common import Failure, apt_install, run
from ..common.cross import MACHINES

ELF_MAGIC = b"\x7fELF\x02\x01"
ELF_MACHINES = {62: "amd64", 183: "arm64"}


@dataclass(frozen=True)
class Build:
    version: str
    commit: str

    def __str__(self) -> str:
        return f"{self.version} ({self.commit})"


@dataclass(frozen=True)
class Binary:
    path: Path
    architecture: str
    libraries: tuple[str, ...]
    # The newest symbol version that it needs. Empty for a static binary.
    glibc: tuple[int, ...]
    # Only the debug profile keeps the symbol table.
    is_debug: bool

    @classmethod
    def read(cls, path: Path) -> "Binary":
        with path.open("rb") as file:
            header = file.read(20)
        architecture = ELF_MACHINES.get(int.from_bytes(header[18:], "little"))
        if not header.startswith(ELF_MAGIC) or not architecture:
            raise Failure(f"{path} is not a Linux executable for amd64 or arm64")
        apt_install("binutils")
        options = ["--wide", "--sections", "--dynamic", "--version-info"]
        result = run("readelf", *options, path, env={"LC_ALL": "C"})
        if "Error:" in result.stderr:
            raise Failure(f"{path} is damaged; build it again\n{result.stderr.strip()}")
        # Packed relocations have a version name without a number.
        listing = result.stdout.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36")
        needs = re.findall(r"Name: GLIBC_([\d.]+)", listing)
        return cls(
            path.resolve(),
            architecture,
            libraries=tuple(re.findall(r"\(NEEDED\).*\[(.+)\]", listing)),
            glibc=max((tuple(map(int, need.split("."))) for need in needs), default=()),
            is_debug=" .symtab " in listing,
        )

    @property
    def is_native(self) -> bool:
        return MACHINES[self.architecture] == platform.machine()

    def build(self) -> Build:
        """Run the binary to get its version and commit."""
        try:
            report = json.loads(run(self.path, "version", "--json").stdout)
            return Build(report["version"], report["commit"])
        except (ValueError, KeyError) as error:
            raise Failure(f"{self.path} reports no version; name a Starling binary") from error

    def is_from(self, build: Build) -> bool:
        """Search for the text of `--version`, which needs no emulator."""
        with self.path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
            return data.find(str(build).encode()) >= 0


def dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
