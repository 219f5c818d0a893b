"""A large file at /relative, and a power cut while a conversion copies it."""

import os
import subprocess

from ..cluster import Cluster
from ..common import expect, run, wait_until
from ..compose.steps import Project
from ..replication.steps import TIMEOUT

# Copying the ballast takes long enough to be interrupted.
FILL = """
cd /relative; head -c 48000000 /dev/urandom >ballast
chown app:staff ballast; chmod 640 ballast; ln -s ballast link
"""
FINGERPRINT = "cd /relative; stat -c '%N %u %g %a' *; md5sum ballast"


def cut_power_during_copy(cluster: Cluster, project: Project, flag: str) -> None:
    home = cluster.first

    def copies() -> set[str]:
        return {path for path, _, files in os.walk(home.path(home.disk)) if "ballast" in files}

    run("sync", "--file-system", home.path(home.disk))
    before = copies()
    with subprocess.Popen(project.argv("compose", "up", "-d", flag)) as up:
        try:
            wait_until("the copy to begin", lambda: copies() - before, TIMEOUT, interval=0.005)
        finally:
            home.power_off()
    expect("the interrupted up failed", up.returncode != 0, True)
