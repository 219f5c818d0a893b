"""Scrape three agents with Debian's Prometheus."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("prometheus", __doc__)
