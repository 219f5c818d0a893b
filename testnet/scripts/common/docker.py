"""A private instance of Debian 13's Docker, the reference for container behaviour.

`python -m scripts.common.docker` installs it and prints the directory of its programs.
"""

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from .cache import cached
from .checks import Failure, run_main, wait_until
from .command import Arg, Result, run
from .debian import NEWER_SUITE, apt_install, unpacked

ENGINE_PACKAGES = [
    f"{name}/{NEWER_SUITE}"
    for name in ("docker.io", "docker-cli", "containerd", "runc", "tini", "libc6", "libseccomp2")
]
# For `apt_install`. The builder tests use the client in the host's docker.io.
DOCKER_PACKAGES = ["docker.io", "iptables", "patchelf", *ENGINE_PACKAGES]
PROGRAMS = [
    "bin/containerd",
    "bin/containerd-shim-runc-v2",
    "bin/docker",
    "bin/docker-init",
    "sbin/docker-proxy",
    "sbin/dockerd",
]
CGROUPS = Path("/sys/fs/cgroup")


def docker_programs() -> Path:
    """Return a cached directory with the client, dockerd and the programs that dockerd starts."""
    usr = unpacked(*ENGINE_PACKAGES) / "usr"

    def build(directory: Path) -> None:
        directory.mkdir()
        for program in PROGRAMS:
            (directory / Path(program).name).symlink_to(usr / program)
        # Only runc needs a newer C library than Debian 12's. It executes /proc/self/exe, so a
        # script that calls the loader would not work.
        [loader] = usr.glob("lib/*/ld-linux*")
        libraries: list[Arg] = ["--set-interpreter", loader, "--set-rpath", loader.parent]
        run("patchelf", *libraries, "--output", directory / "runc", usr / "sbin/runc")

    return cached("docker-programs", (usr, PROGRAMS), build)


class Docker:
    """`with Docker(...) as docker` runs dockerd.

    First install `DOCKER_PACKAGES` and call `enter_private_namespaces`.
    `settings` are added to daemon.json.
    """

    def __init__(
        self,
        directory: Path,
        prefix: Sequence[Arg] = (),
        settings: Mapping[str, object] | None = None,
        client: Path | None = None,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.prefix = prefix
        self.settings = settings or {}
        self.programs = docker_programs()
        self.client = client or self.programs / "docker"
        self.socket = directory / "api.sock"
        self.env = {"HOME": str(directory), "DOCKER_HOST": f"unix://{self.socket}"}
        self._cgroup = f"testnet-docker-{os.getpid()}"
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            # This hides the sockets of the host's own dockerd and containerd.
            run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
            cleanup.callback(self._remove_cgroups)
            log = self.directory / "dockerd.log"
            dockerd = self.programs / "dockerd"
            with log.open("w") as output:
                daemon = subprocess.Popen(
                    [*self.prefix, dockerd, "--config-file", self._write_config()],
                    env={**os.environ, "PATH": f"{self.programs}:{os.environ['PATH']}"},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
            cleanup.callback(daemon.wait, 120)
            cleanup.callback(daemon.terminate)
            wait_until("dockerd", lambda: daemon.poll() is not None or self.cli("version"))
            if daemon.returncode is not None:
                raise Failure(f"dockerd did not start:\n{log.read_text()[-2000:]}")
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def cli(self, *args: Arg, check: bool = True, timeout: float = 120, stdin: str = "") -> Result:
        """Run `docker ARGS` against this daemon."""
        return run(self.client, *args, check=check, timeout=timeout, stdin=stdin, env=self.env)

    def _write_config(self) -> Path:
        config = {
            "hosts": [self.env["DOCKER_HOST"]],
            "data-root": str(self.directory / "data"),
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "cgroup-parent": f"/{self._cgroup}",
            **self.settings,
        }
        path = self.directory / "daemon.json"
        path.write_text(json.dumps(config))
        return path

    def _remove_cgroups(self) -> None:
        groups = [*CGROUPS.glob(self._cgroup), *CGROUPS.glob(f"*/{self._cgroup}")]
        for group in {group.resolve() for group in groups}:
            run("find", group, "-type", "d", "-delete", check=False)


def main() -> int:
    apt_install(*DOCKER_PACKAGES)
    print(docker_programs())
    return 0


if __name__ == "__main__":
    run_main(main)
