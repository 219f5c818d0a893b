"""Keeps a test's ports, firewall rules, mounts and files apart from the host's."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .checks import require_root
from .command import run

MARKER = "TESTNET_UNSHARED_PID"
PROXY_VARIABLES = {"http_proxy", "https_proxy", "all_proxy", "no_proxy"}


def enter_private_namespaces() -> None:
    """Re-execute the script in new network and mount namespaces, with only loopback up.

    The code before this call runs twice, the second time without a network.
    """
    if os.environ.get(MARKER) != str(os.getpid()):
        require_root()
        sys.stdout.flush()
        os.environ[MARKER] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.orig_argv[1:]])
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
