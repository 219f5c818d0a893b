"""Upgrade three hosts with `starling upgrade`: under load, to bad releases, and through faults.

Without a word it runs all tests. The gate leaves out `commands`, `trials` and `faults`. To select
one of their tests, begin with the file, as in `trials.killed_guard`.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("self_upgrade", __doc__, also=["commands", "trials", "faults"])
