"""Test NFS and SMB volumes that cannot be mounted, have bad options or are not allowed."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("shares", __doc__)
