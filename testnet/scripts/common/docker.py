"""A private instance of Debian's Docker, the reference for container behaviour."""

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from .checks import Failure, wait_until
from .command import Arg, Result, run

DOCKER_PACKAGES = ["docker.io", "iptables"]
CGROUPS = Path("/sys/fs/cgroup")


class Docker:
    """`with Docker(...) as docker` runs dockerd. Call `enter_private_namespaces` first.

    `settings` are added to daemon.json.
    """

    def __init__(
        self,
        directory: Path,
        prefix: Sequence[Arg] = (),
        settings: Mapping[str, object] | None = None,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.prefix = prefix
        self.settings = settings or {}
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
            with log.open("w") as output:
                daemon = subprocess.Popen(
                    [*self.prefix, "/usr/sbin/dockerd", "--config-file", self._write_config()],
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
        return run(
            "/usr/bin/docker", *args, check=check, timeout=timeout, stdin=stdin, env=self.env
        )

    def _write_config(self) -> Path:
        config = {
            "hosts": [self.env["DOCKER_HOST"]],
            "data-root": str(self.directory / "data"),
            "deprecated-key-path": str(self.directory / "key.json"),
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
