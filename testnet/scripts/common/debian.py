"""Installs Debian packages on the host and into root file systems."""

import shlex
from collections.abc import Sequence
from pathlib import Path

from .cache import cached, locked
from .checks import Failure, require_root
from .command import run

SUITE = "bookworm"
NEWER_SUITE = "trixie"
INSTALL_TIMEOUT = 1800
APT_GET = ["apt-get", "-qy", "-o", "DPkg::Lock::Timeout=600", "--no-install-recommends"]
APT_ENV = {"DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}
BASE_OPTIONS = [
    "--variant=apt",
    "--dpkgopt=force-unsafe-io",
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-exclude=/usr/share/info/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
    "--dpkgopt=path-exclude=/usr/share/man/*.gz",
    '--aptopt=Acquire::Languages "none"',
    '--customize-hook=: >"$1/etc/resolv.conf"; : >"$1/etc/hosts"; echo debian >"$1/etc/hostname"',
]

# Arguments: the root, the script to run in it, and overlay options if the root is an overlay.
CHROOT = """
[ -z "$3" ] || mount -t overlay -o "$3" overlay "$1"
mount -t proc proc "$1/proc"
mount --bind -o ro /etc/resolv.conf "$1/etc/resolv.conf"
mount --bind -o ro /etc/hosts "$1/etc/hosts"
for directory in var/lib/apt/lists var/cache/apt; do mount -t tmpfs tmpfs "$1/$directory"; done
exec chroot "$1" sh -ec "$2"
"""


def apt_install(*packages: str) -> None:
    """Install the packages that the host lacks. Needs no network if it has them all.

    Packages named `NAME/trixie` would replace the host's libraries, so they are only `unpacked`.
    """
    listing = run("dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n").stdout.splitlines()
    newer = [package for package in packages if _is_newer(package)]
    missing = [
        name for name in packages if f"{name} installed" not in listing and name not in newer
    ]
    if missing:
        require_root()
        # apt waits for dpkg's lock, but not for those of its own lists and downloads.
        with locked("apt"):
            # An unrelated repository may be unreachable. The install reports what matters.
            run(*APT_GET, "update", check=False, timeout=INSTALL_TIMEOUT)
            run(*APT_GET, "install", *missing, env=APT_ENV, timeout=INSTALL_TIMEOUT)
    if newer:
        unpacked(*newer)


def debian_mirror() -> str:
    """Return the URL of the Debian mirror in the host's apt configuration."""
    urls = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").stdout.split()
    if not urls:
        raise Failure("apt lists no Debian mirror; use a Debian host and run `apt-get update`")
    return urls[0].rstrip("/")


def base_rootfs() -> Path:
    """Return a cached minimal Debian root directory. Copy it (`cp -a`) before changing it."""

    def build(root: Path) -> None:
        require_root()
        apt_install("mmdebstrap")
        command = ["unshare", "--mount", "mmdebstrap", "--mode=root", *BASE_OPTIONS]
        run(*command, SUITE, root, debian_mirror(), timeout=INSTALL_TIMEOUT)

    return cached("debian", (SUITE, BASE_OPTIONS), build)


def install_into(
    root: Path, packages: Sequence[str], before: str = "", after: str = "", overlay: str = ""
) -> None:
    """Install packages into a copy of the base, without starting their services.

    `before` and `after` are shell scripts that run in the root. With `overlay`, `root` is an empty
    directory on which an overlay with these options is mounted for the duration of the call.
    """
    require_root()
    script = [
        r"printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d",
        "chmod +x /usr/sbin/policy-rc.d",
        before,
        shlex.join([*APT_GET, "update"]),
        shlex.join([*APT_GET, "install", *packages]),
        after,
        "rm /usr/sbin/policy-rc.d",
    ]
    shell = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", CHROOT, "sh"]
    run(*shell, root, "\n".join(script), overlay, env=APT_ENV, timeout=INSTALL_TIMEOUT)


def unpacked(*packages: str) -> Path:
    """Return a cached directory with the files of these packages, without installing them.

    They come from the host's release, or from Debian 13 if all are named `NAME/trixie`.
    """
    newer = all(map(_is_newer, packages))

    def build(root: Path) -> None:
        with locked("apt"):
            apt = _newer_apt(root.with_name("apt")) if newer else APT_GET
            run(*apt, "update", check=newer, timeout=INSTALL_TIMEOUT)
            run(*apt, "download", *packages, cwd=root.parent, timeout=INSTALL_TIMEOUT)
        for archive in root.parent.glob("*.deb"):
            run("dpkg-deb", "--extract", archive, root)

    return cached(f"{packages[0].replace('/', '-')}-files", packages, build)


def _is_newer(package: str) -> bool:
    return package.endswith(f"/{NEWER_SUITE}")


def _newer_apt(state: Path) -> list[str]:
    """Return an apt-get command for `NEWER_SUITE` that keeps its lists in `state`."""
    (state / "lists/partial").mkdir(parents=True)
    (state / "status").touch()
    (state / "sources.list").write_text(
        f"deb [target=Packages] {debian_mirror()} {NEWER_SUITE} main\n"
    )
    settings = {
        "APT::Update::Error-Mode": "any",
        "Dir::Cache": state,
        "Dir::Etc::SourceList": state / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State": state,
        "Dir::State::status": state / "status",
    }
    return [*APT_GET, *(f"--option={name}={value}" for name, value in settings.items())]
