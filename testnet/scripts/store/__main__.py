"""Test that all front ends report what runs, also after crashes and partitions."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("store", __doc__)
