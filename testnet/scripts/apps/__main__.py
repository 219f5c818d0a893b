"""Run real applications, and use each through its own client.

Spark runs on three nodes, and only if it is named. The others run on one node.
`--docker` uses Debian's Docker instead, to validate the images and tests.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("apps", __doc__)
