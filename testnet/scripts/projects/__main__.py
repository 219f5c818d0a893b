"""Test `compose up --copies`: failover, conversion, edits, verdicts and imports from Docker."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("projects", __doc__)
