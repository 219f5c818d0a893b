"""The unmodified Docker CLI with its Compose plugin, bound to one socket."""

import fcntl
import json
import os
import select
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..common import Arg, Failure, run
from ..common.command import Result
from ..common.conda import conda_program
from ..common.unix_http import unix_connection

TIMEOUT = 40
ROWS, COLUMNS = 31, 97


@dataclass(frozen=True)
class Tools:
    docker: Path
    compose: Path


def install_tools() -> Tools:
    docker = conda_program("docker", "docker-cli=29.5.2")
    return Tools(docker, conda_program("docker-compose", "docker-compose=5.5.1"))


class Session:
    """A running command whose output is read as it arrives."""

    def __init__(self, process: subprocess.Popen[bytes], terminal: int) -> None:
        self.process = process
        self._terminal = terminal
        self._unread = ""

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def read_until(self, text: str) -> str:
        """Wait for this text, and return the output before it."""
        deadline = time.monotonic() + TIMEOUT
        while text not in self._unread:
            if not select.select([self._terminal], [], [], max(deadline - time.monotonic(), 0))[0]:
                raise Failure(f"timed out waiting for {text!r} after {self._unread!r}")
            try:
                self._unread += os.read(self._terminal, 65536).decode(errors="replace")
            except OSError as error:
                raise Failure(f"the output ended without {text!r}: {self._unread!r}") from error
        before, _, self._unread = self._unread.partition(text)
        return before

    def exit_code(self) -> int:
        try:
            return self.process.wait(TIMEOUT)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{self.process.args!r} did not exit") from error


class Client:
    def __init__(self, tools: Tools, socket_path: Path, home: Path) -> None:
        plugin = home / ".docker/cli-plugins/docker-compose"
        if not plugin.exists():
            plugin.parent.mkdir(parents=True)
            plugin.symlink_to(tools.compose)
        self.binary = tools.docker
        self.socket = socket_path
        self.env = {
            "DOCKER_BUILDKIT": "0",
            "DOCKER_HOST": f"unix://{socket_path}",
            "HOME": str(home),
        }

    def cli(
        self,
        *args: Arg,
        check: bool = True,
        timeout: float = TIMEOUT,
        stdin: str = "",
        cwd: Path | None = None,
    ) -> Result:
        """Run `docker ARGS`."""
        argv = [self.binary, *args]
        return run(*argv, check=check, timeout=timeout, stdin=stdin, env=self.env, cwd=cwd)

    def output(self, *args: Arg, stdin: str = "") -> str:
        return self.cli(*args, stdin=stdin).stdout.strip()

    def exit_code(self, *args: Arg) -> int:
        return self.cli(*args, check=False).returncode

    def rows(self, *args: Arg) -> list[dict[str, Any]]:
        """Return the rows of a listing command."""
        return [json.loads(line) for line in self.output(*args, "--format=json").splitlines()]

    def column(self, name: str, *args: Arg) -> list[str]:
        return sorted(row[name] for row in self.rows(*args))

    def inspect(self, kind: str, name: str) -> dict[str, Any]:
        return dict(json.loads(self.output(kind, "inspect", name))[0])

    def request(self, method: str, path: str, body: str | None = None) -> tuple[int, Any]:
        """Return the status and the JSON body of a request that the CLI cannot make."""
        with unix_connection(self.socket, f"{method} {path}") as connection:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    @contextmanager
    def session(self, *args: Arg) -> Iterator[Session]:
        """Run `docker ARGS` on a terminal during the block."""
        terminal, device = os.openpty()
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", ROWS, COLUMNS, 0, 0))
        process = subprocess.Popen(
            ["setsid", "--ctty", "env", "--default-signal", self.binary, *args],
            stdin=device,
            stdout=device,
            stderr=device,
            env={**os.environ, **self.env},
        )
        os.close(device)
        with process:
            try:
                yield Session(process, terminal)
            finally:
                process.kill()
                os.close(terminal)
