"""Keeps a test's ports, firewall rules, mounts and files apart from the host's."""

import ctypes
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

from .checks import Failure, require_root
from .command import run

MARKER = "TESTNET_UNSHARED_PID"
PROXY_VARIABLES = {"http_proxy", "https_proxy", "all_proxy", "no_proxy"}

CLONE_FS = 0x200
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000


def enter_private_namespaces() -> None:
    """Re-execute the script in new network and mount namespaces, with only loopback up.

    The code before this call runs twice, the second time without a network.
    """
    if os.environ.get(MARKER) != str(os.getpid()):
        require_root()
        sys.stdout.flush()
        os.environ[MARKER] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.orig_argv[1:]])
    _prepare_namespaces()


@contextmanager
def private_namespaces() -> Iterator[None]:
    """Move the main thread to new network and mount namespaces during the block.

    Threads and processes that start in the block inherit them. The environment is restored too.
    """
    require_root()
    with ExitStack() as restore:
        restore.enter_context(patch.dict(os.environ))
        # Entering a mount namespace changes the working directory.
        restore.callback(os.chdir, Path.cwd())
        for kind in ("net", "mnt"):
            original = restore.enter_context(Path("/proc/thread-self/ns", kind).open("rb"))
            restore.callback(_libc, "setns", original.fileno(), 0)
        # A thread that shares its root directory with others cannot enter a mount namespace.
        restore.callback(_libc, "unshare", CLONE_FS)
        _libc("unshare", CLONE_NEWNET | CLONE_NEWNS)
        run("mount", "--make-rprivate", "/")
        _prepare_namespaces()
        yield


def _libc(function: str, *args: int) -> None:
    """The `os` module has `unshare` and `setns` only from Python 3.12."""
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*args) != 0:
        raise Failure(f"{function} failed: {os.strerror(ctypes.get_errno())}")


def _prepare_namespaces() -> None:
    for name in list(os.environ):
        if name.lower() in PROXY_VARIABLES or name.startswith(("STARLING_", "DOCKER_")):
            del os.environ[name]
    run("ip", "link", "set", "lo", "up")


@contextmanager
def scratch_dir() -> Iterator[Path]:
    """Yield a world-readable directory on disk. On exit, unmount what is in it and delete it."""
    path = Path(tempfile.mkdtemp(prefix="testnet-", dir="/var/tmp"))
    path.chmod(0o755)
    try:
        yield path
    finally:
        mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
        for mount in reversed(mounts):
            if Path(mount).is_relative_to(path):
                run("umount", "--lazy", mount, check=False)
        run("rm", "-rf", "--one-file-system", path)
