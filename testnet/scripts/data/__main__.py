"""Test missing volumes, pruning, removals across partitions and updates that cannot work."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("data", __doc__)
