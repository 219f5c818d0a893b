"""Run the shop example on three hosts under write load, and destroy the hosts with their disks.

After the loss of the database's host, the shop must recover by itself with every acknowledged
order. After the loss of all hosts, one command must restore it from S3 onto two new ones.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("survive", __doc__)
