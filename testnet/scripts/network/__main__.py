"""Test the cluster network on three hosts, one of them behind NAT.

Clients and servers are Debian's programs. The hosts reach nothing but the test's own servers.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("network", __doc__)
