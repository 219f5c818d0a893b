"""Test the problem list, alerts, kept evidence, log forwarding and contexts.

Alerts go to Debian's Alertmanager and to ntfy, and logs go to Debian's rsyslog.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("operations", __doc__)
