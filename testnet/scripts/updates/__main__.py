"""Test checkpoints, rollbacks of data, guarded updates and unattended ones."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("updates", __doc__)
