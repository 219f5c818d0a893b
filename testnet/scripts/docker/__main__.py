"""Test the Docker Engine API on three hosts with the Docker CLI and other real clients.

The suite `sdk` runs only when named. It compares Starling with dockerd on docker-py's tests.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("docker", __doc__)
