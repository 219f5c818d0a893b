"""Test replicated volumes: failover, handover, conversion, rescue and the ways to declare one."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("replication", __doc__)
