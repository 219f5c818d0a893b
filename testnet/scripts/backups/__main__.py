"""Test backups with real restic: repositories, schedules, retention, pauses, failures and restores.

The repositories are a directory, OpenSSH's SFTP server and `rclone serve s3`.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("backups", __doc__)
