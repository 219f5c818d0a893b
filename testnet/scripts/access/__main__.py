"""Test namespace isolation, revocation and request limits on every listener."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("access", __doc__)
