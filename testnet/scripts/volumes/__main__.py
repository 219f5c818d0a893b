"""Test volumes on three hosts: placement, commands, moves, node loss, power cuts and healing.

Checks of data read the hosts' disks, so they do not depend on what the agents report.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("volumes", __doc__)
