"""A directory tree with every kind of metadata that a volume keeps, and a way to compare trees."""

import hashlib
import os
import random
import stat
from pathlib import Path

from ..common import Failure

MIB = 1 << 20
SPARSE_BYTES = 32 * MIB
# A whole second, because not every tar format stores fractions.
MTIME = 1_700_000_000
# Identifies one copy of a volume, so it is neither moved nor exported.
IDENTITY_XATTR = "trusted.starling.volume"

Snapshot = dict[str, dict[str, object]]


def populate(root: Path) -> None:
    data = random.Random(0)
    deep = root / "private" / ("d" * 120) / ("e" * 120)
    deep.mkdir(parents=True)
    (root / "empty-directory").mkdir()
    (root / "empty").touch()
    (root / "large").write_bytes(data.randbytes(3 * MIB + 17))
    for name in ("plain", "setuid", "unreadable", "with space and é", os.fsdecode(b"\xff\xfe")):
        (root / name).write_bytes(data.randbytes(100))
    (deep / "file").write_text("below a long path")
    with (root / "sparse").open("wb") as sparse:
        for offset in (MIB, 20 * MIB):
            sparse.seek(offset)
            sparse.write(data.randbytes(8192))
        sparse.truncate(SPARSE_BYTES)
    os.link(root / "plain", root / "private" / "hard-link")
    os.mkfifo(root / "fifo")
    (root / "relative-link").symlink_to("plain")
    (root / "absolute-link").symlink_to("/etc")
    (root / "dangling-link").symlink_to("x" * 200)

    os.chown(root / "relative-link", 1000, 50, follow_symlinks=False)
    owners_and_modes = {
        ".": (70, 71, 0o750),
        "private": (999, 999, 0o700),
        "empty-directory": (0, 44, 0o3777),
        "plain": (1000, 50, 0o640),
        "setuid": (1000, 1000, 0o6755),
        "unreadable": (65535, 65535, 0o000),
    }
    for name, (user, group, mode) in owners_and_modes.items():
        os.chown(root / name, user, group)
        os.chmod(root / name, mode)
    os.setxattr(root / "plain", "user.binary", b"\0\xff\n=")
    os.setxattr(root / "private", "user.comment", b"on a directory")
    for path in _entries(root):
        os.utime(path, (MTIME, MTIME), follow_symlinks=False)


def snapshot(root: Path) -> Snapshot:
    entries: Snapshot = {}
    first_names: dict[int, str] = {}
    for path in _entries(root):
        name = str(path.relative_to(root))
        status = path.lstat()
        xattrs = os.listxattr(path, follow_symlinks=False)
        if path == root and IDENTITY_XATTR in xattrs:
            xattrs.remove(IDENTITY_XATTR)
        entry = entries[name] = {
            "mode": stat.filemode(status.st_mode),
            "owner": (status.st_uid, status.st_gid),
            "mtime": status.st_mtime_ns,
            "xattrs": {key: os.getxattr(path, key, follow_symlinks=False) for key in xattrs},
        }
        if stat.S_ISLNK(status.st_mode):
            entry["target"] = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            with path.open("rb") as file:
                entry["sha256"] = hashlib.file_digest(file, "sha256").hexdigest()
            entry["same inode as"] = first_names.setdefault(status.st_ino, name)
            entry["mostly holes"] = status.st_blocks * 512 < status.st_size // 8
    return entries


def without_holes(entries: Snapshot) -> Snapshot:
    """Return what to expect after a tar archive, which stores holes as zeros."""
    return {
        name: {key: value for key, value in entry.items() if key != "mostly holes"}
        for name, entry in entries.items()
    }


def expect_same(what: str, actual: Snapshot, expected: Snapshot) -> None:
    differences = [f"{name!r} is missing" for name in expected if name not in actual]
    differences += [f"{name!r} is extra" for name in actual if name not in expected]
    differences += [
        f"{key} of {name!r}: expected {value!r}, got {actual[name].get(key)!r}"
        for name in expected
        if name in actual
        for key, value in expected[name].items()
        if actual[name].get(key) != value
    ]
    if differences:
        raise Failure(f"{what} differs:\n  " + "\n  ".join(differences[:20]))


def _entries(root: Path) -> list[Path]:
    walk = os.walk(root)
    return [root, *sorted(Path(top, name) for top, dirs, files in walk for name in dirs + files)]
