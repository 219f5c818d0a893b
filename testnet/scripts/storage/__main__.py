"""Test the space, repair, limits and placement of replicated volumes."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("storage", __doc__)
