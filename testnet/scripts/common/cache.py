"""Build results that outlive a checkout. Deleting the directory forces a rebuild."""

import fcntl
import hashlib
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


def cache_dir(*parts: str) -> Path:
    """Return the cache directory, or a directory below it, and create it if needed."""
    home = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    path = Path(home, "starling", *parts)
    path.mkdir(parents=True, exist_ok=True)
    return path


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Hold a lock that all users of the cache share."""
    with (cache_dir("locks") / name).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cached(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """Return the entry for `name` and `repr(inputs)`, building it on first use.

    `build` creates a file or directory at the given path, and may use that path's parent as
    scratch space. Concurrent callers wait for one build. A failed build leaves no entry.
    """
    key = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    entry = cache_dir("artifacts") / f"{key}-{name}"
    with locked(name):
        if not entry.exists():
            print(f"building {entry}", file=sys.stderr, flush=True)
            with tempfile.TemporaryDirectory(prefix="partial-", dir=entry.parent) as scratch:
                partial = Path(scratch, name)
                build(partial)
                partial.rename(entry)
    return entry
