"""Unpacks Debian packages of another architecture, without running any of their programs."""

from collections.abc import Sequence
from pathlib import Path

from ..common import cached, debian_mirror, run
from ..common.debian import APT_GET, INSTALL_TIMEOUT, SUITE

# Arguments: the package and the root. It is recorded as installed, so that dpkg can check the
# dependencies of later packages.
UNPACK = """
dpkg-deb --fsys-tarfile "$1" | tar -xC "$2" --keep-directory-symlink \
    --exclude=./usr/share/{doc,info,locale,man}
{ dpkg-deb --field "$1"; printf 'Status: install ok installed\\n\\n'; } >>"$2/var/lib/dpkg/status"
touch "$2/var/lib/dpkg/info/$(dpkg-deb --field "$1" Package).list"
"""


def foreign_root(architecture: str, *packages: str) -> Path:
    """Return a cached directory with these packages and their dependencies."""

    def build(root: Path) -> None:
        (root / "var/lib/dpkg/info").mkdir(parents=True)
        for name in ("bin", "sbin", "lib"):
            (root / "usr" / name).mkdir(parents=True)
            (root / name).symlink_to(f"usr/{name}")
        for archive in _download(architecture, packages, root.with_name("apt")):
            shell = ["bash", "-eo", "pipefail", "-c", UNPACK, "bash"]
            run(*shell, archive, root, timeout=INSTALL_TIMEOUT)

    return cached(f"debian-{architecture}", (SUITE, packages, UNPACK), build)


def _download(architecture: str, packages: Sequence[str], state: Path) -> list[Path]:
    """apt keeps its lists in `state`, so this machine's architectures do not change."""
    for name in ("lists", "archives"):
        (state / name / "partial").mkdir(parents=True)
    (state / "status").touch()
    (state / "sources.list").write_text(f"deb {debian_mirror()} {SUITE} main\n")
    settings = {
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
        "Acquire::Languages": "none",
        "Dir::Cache": state,
        "Dir::Etc::SourceList": state / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State": state,
        "Dir::State::status": state / "status",
    }
    apt = [*APT_GET, *(f"--option={name}={value}" for name, value in settings.items())]
    run(*apt, "update", "--error-on=any", timeout=INSTALL_TIMEOUT)
    run(*apt, "install", "--download-only", *packages, timeout=INSTALL_TIMEOUT)
    return sorted(state.glob("archives/*.deb"))
