"""Building blocks of the end-to-end tests.

A script installs packages and builds images first, because that needs the network. It then calls
`enter_private_namespaces` and starts its agents.
"""

from .agent import Agent
from .cache import cache_dir, cached
from .checks import Failure, Report, argument_parser, expect, run_main, wait_until
from .command import Arg, run, succeeds
from .debian import apt_install, base_rootfs, debian_mirror, install_into
from .images import image_archive, image_name
from .namespaces import enter_private_namespaces, scratch_dir

__all__ = [
    "Agent",
    "Arg",
    "Failure",
    "Report",
    "apt_install",
    "argument_parser",
    "base_rootfs",
    "cache_dir",
    "cached",
    "debian_mirror",
    "enter_private_namespaces",
    "expect",
    "image_archive",
    "image_name",
    "install_into",
    "run",
    "run_main",
    "scratch_dir",
    "succeeds",
    "wait_until",
]
