"""The user's programs, each bound to one host. Their commands go into the trace."""

import json
import os
import shlex
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from ..cluster import DOCKER_SOCKET
from ..common import Arg, Failure, run
from ..common.hosts import Host
from ..docker.client import install_tools
from ..kubernetes.install import install_kubectl
from ..kubernetes.kubectl import write_kubeconfig
from .model import Violation

HTTPS_PORT = 7829


class Clients:
    """A command that fails raises `Failure`, unless its output contains a text of `accept`."""

    def __init__(self, host: Host, log: Callable[[str], None]) -> None:
        self.host = host
        self._log = log
        self._tools = install_tools()
        self._kubectl = install_kubectl()
        self._home = host.directory / "client"
        self._home.mkdir()
        self._kubeconfig = self._home / "kubeconfig"
        self._logged_in = False
        self.configure_kubectl()

    def configure_kubectl(self) -> None:
        write_kubeconfig(self.host, self._kubeconfig, "--role=admin")

    def starling(self, *args: Arg, stdin: str = "", accept: Sequence[str] = ()) -> str:
        return self._run(self.host.binary, args, self.host.env, stdin, accept)

    def refused(self, code: str, *args: Arg) -> None:
        """Run `starling ARGS`, which must fail with this error code."""
        command = self._trace(self.host.binary, args)
        result = run(self.host.binary, *args, "--json", check=False, env=self.host.env)
        if result.returncode == 0 or f'"{code}"' not in result.stderr:
            raise Violation(f"`{command}` must fail with {code}: {result.stdout}{result.stderr}")

    @contextmanager
    def background(self, args: Sequence[Arg], output: Path) -> Iterator[subprocess.Popen[bytes]]:
        """Run `starling ARGS` until the end of the block at most."""
        self._trace(self.host.binary, args)
        argv, env = [self.host.binary, *args], {**os.environ, **self.host.env}
        with (
            output.open("w") as file,
            subprocess.Popen(
                argv, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            ) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def operator(self, *args: Arg) -> str:
        """Run `starling ARGS` as on a machine that is not a member."""
        env = {"HOME": str(self._home), "STARLING_DATA": str(self._home / "data")}
        if not self._logged_in:
            token = self.starling("invite", "--operator", "-q").strip()
            run(self.host.binary, "login", token, env=env)
            self._logged_in = True
        return self._run(self.host.binary, ["--peer", self.host.address, *args], env)

    def deployer(self, *args: Arg) -> str:
        """Run `starling ARGS` as a CI job does, with a new deployer's token."""
        home = Path(mkdtemp(dir=self._home))
        token = self.starling("token", "create", "-q", "--role=deployer")
        (home / "ca.pem").write_text(self.starling("token", "ca"))
        env = {"HOME": str(home), "STARLING_DATA": str(home), "STARLING_TOKEN": token.strip()}
        url = f"https://{self.host.address}:{HTTPS_PORT}"
        self._run(self.host.binary, ["context", "add", "ci", url, "--ca", home / "ca.pem"], env)
        return self._run(self.host.binary, ["--context=ci", *args], env)

    def docker(self, *args: Arg, accept: Sequence[str] = ()) -> str:
        return self._run(self._tools.docker, args, self._docker_env(), accept=accept)

    def docker_compose(self, *args: Arg) -> str:
        return self._run(self._tools.compose, args, self._docker_env())

    def local_docker_compose(self, *args: Arg) -> str:
        """Run it on the host, where the agent can see its directory."""
        nsenter, *options = self.host.prefix
        env = {"DOCKER_HOST": f"unix://{DOCKER_SOCKET}"}
        return self._run(Path(nsenter), [*options, self._tools.compose, *args], env)

    def kubectl(self, *args: Arg) -> str:
        return self._run(self._kubectl, args, {"KUBECONFIG": str(self._kubeconfig)})

    def query(self, *args: Arg) -> Any:
        """Return the result of `starling ARGS --json`, without tracing the command."""
        return json.loads(run(self.host.binary, *args, "--json", env=self.host.env).stdout)

    def _docker_env(self) -> dict[str, str]:
        return {"DOCKER_HOST": f"unix://{self.host.path(DOCKER_SOCKET)}"}

    def _trace(self, program: Path, args: Sequence[Arg]) -> str:
        words = [arg.name if isinstance(arg, Path) else arg for arg in (program, *args)]
        command = f"{self.host.name}$ {shlex.join(words)}"
        self._log(command)
        return command

    def _run(
        self,
        program: Path,
        args: Sequence[Arg],
        env: Mapping[str, str],
        stdin: str = "",
        accept: Sequence[str] = (),
    ) -> str:
        command = self._trace(program, args)
        result = run(program, *args, check=False, stdin=stdin, env={"HOME": str(self._home), **env})
        if result.returncode != 0 and not any(text in result.stderr for text in accept):
            error = f"`{command}` failed: {' '.join(result.stderr.split())[-400:]}"
            self._log(error)
            raise Failure(error)
        return result.stdout
