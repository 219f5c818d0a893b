"""The host on which a release writes its fixtures, with the clients of every front end."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .common import apt_install, run, scratch_dir
from .common.conda import conda_program
from .common.hosts import GATEWAY, HOST_PACKAGES, Host

# The scratch directory is mounted here, so that stored paths are the same on every machine.
ROOT = Path("/srv")
DOCKER_SOCKET = "/run/released.sock"
URLS = {
    "native": "https://127.0.0.1:8443",
    "kubernetes": "https://127.0.0.1:6443",
    "marathon": "http://127.0.0.1:8080",
    "mesos": "http://127.0.0.1:5050",
    "docker": "http://localhost",
}
UP = (
    "starling up --name released --listen 127.0.0.1:0 --mdns=false --cpus 4 --memory 4Gi "
    "--http-listen 127.0.0.1:8443 --kube-listen 127.0.0.1 --marathon-listen 127.0.0.1 "
    f"--mesos-listen 127.0.0.1 --docker-socket {DOCKER_SOCKET}"
)
PROGRAMS = {
    "docker": "docker-cli=29.5.2",
    "docker-compose": "docker-compose=5.5.1",
    "kubectl": "kubernetes-client=1.34.3",
}


class ReleaseHost(Host):
    def __init__(self) -> None:
        super().__init__(ROOT / "bin/starling", ROOT, 1, 4 << 30)
        self.tokens: dict[str, str] = {}
        self.env |= {
            "PATH": f"{ROOT}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "DOCKER_HOST": f"unix://{DOCKER_SOCKET}",
            "KUBECONFIG": f"{ROOT}/kubeconfig",
        }

    def shell(self, script: str, stdin: str = "") -> str:
        """Run a script in `ROOT`, without the caller's environment, and return its output."""
        env = ["env", "-i", f"--chdir={ROOT}", *map("=".join, self.env.items())]
        return run(*self.prefix, *env, "sh", "-ec", script, stdin=stdin).stdout.strip()

    def get(self, api: str, path: str) -> Any:
        socket = ["--unix-socket", DOCKER_SOCKET] if api == "docker" else []
        curl = ["curl", "-fksS", "--oauth2-bearer", self.tokens["admin"], *socket]
        return json.loads(run(*self.prefix, *curl, URLS[api] + path).stdout)


def install_programs() -> list[Path]:
    apt_install(*HOST_PACKAGES, "busybox-static", "curl", "jq", "zstd")
    return [conda_program(name, package) for name, package in PROGRAMS.items()]


@contextmanager
def release_host(binary: Path, programs: list[Path]) -> Iterator[ReleaseHost]:
    """Start a one-node cluster. Call `enter_private_namespaces` first."""
    run("ip", "link", "add", "lan", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "lan")
    with scratch_dir() as scratch:
        (scratch / "bin").mkdir()
        shutil.copy(binary, scratch / "bin/starling")
        for program in programs:
            (scratch / "bin" / program.name).symlink_to(program)
        run("mount", "--bind", scratch, ROOT)
        host = ReleaseHost()
        try:
            host.power_on()
            # Containers store copies of these files.
            host.shell("""
                echo 'nameserver 127.0.0.1' >resolv.conf
                echo '127.0.0.1 localhost' >hosts
                for file in resolv.conf hosts; do mount --bind $file /etc/$file; done
            """)
            host.shell(UP)
            yield host
        finally:
            if host.powered:
                host.cli("down", "--stop-tasks", check=False)
            host.power_off()
            run("umount", "--lazy", ROOT)
