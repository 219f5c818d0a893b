"""Run Mesos frameworks and Marathon clients against a cluster of three agents."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("frameworks", __doc__)
