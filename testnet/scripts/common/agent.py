"""A Starling agent with its own data directory and socket."""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlencode

from .checks import Failure
from .command import Arg, Result, run
from .images import image_archive, image_name
from .unix_http import unix_connection


class Agent:
    """`with Agent(...) as agent` starts a one-node cluster, and stops it and its tasks on exit.

    `flags` go to `starling up`. `prefix` wraps every command, for example in `ip netns exec`.
    """

    def __init__(
        self,
        binary: Path,
        directory: Path,
        name: str = "node",
        flags: Sequence[str] = (),
        prefix: Sequence[Arg] = (),
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.binary = binary
        self.name = name
        self.flags = flags
        self.prefix = prefix
        self.data = directory / "data"
        self.socket = directory / "api.sock"
        self.env = {
            "HOME": str(directory),
            "STARLING_DATA": str(self.data),
            "STARLING_SOCKET": str(self.socket),
        }

    def __enter__(self) -> Self:
        self.up()
        return self

    def __exit__(self, *_: object) -> None:
        result = self.cli("down", "--stop-tasks", check=False)
        if result.returncode != 0:
            print(f"warning: cannot stop agent {self.name}: {result.stderr}", file=sys.stderr)

    def up(self) -> None:
        self.cli("up", "--name", self.name, "--mdns=false", *self.flags)

    def argv(self, *args: Arg) -> Sequence[Arg]:
        return [*self.prefix, self.binary, *args]

    def cli(
        self,
        *args: Arg,
        check: bool = True,
        timeout: float = 120,
        stdin: str = "",
        cwd: Path | None = None,
    ) -> Result:
        """Run `starling ARGS` against this agent."""
        argv = self.argv(*args)
        return run(*argv, check=check, timeout=timeout, stdin=stdin, env=self.env, cwd=cwd)

    def json(self, *args: Arg) -> Any:
        """Run `starling ARGS --json` and parse its output."""
        return json.loads(self.cli(*args, "--json").stdout)

    def items(self, *args: Arg) -> list[dict[str, Any]]:
        """Return the items of a listing command."""
        return list(self.json(*args)["items"])

    def read(self, route: str, **query: str) -> Any:
        """GET `/v1/ROUTE`. Waits and cleanup use this, because starting a client costs far more."""
        return self._request("GET", f"/v1/{route}?{urlencode(query)}".removesuffix("?"))

    def post(self, route: str, body: object) -> Any:
        """POST JSON to `/v1/ROUTE`."""
        return self._request("POST", f"/v1/{route}", body)

    def _request(self, method: str, path: str, body: object = None) -> Any:
        what = f"{method} {path} on {self.name}"
        with unix_connection(self.socket, what) as connection:
            if body is None:
                connection.request(method, path)
            else:
                headers = {"Content-Type": "application/json"}
                connection.request(method, path, json.dumps(body), headers)
            response = connection.getresponse()
            if response.status not in (200, 202):
                raise Failure(f"{what}: {response.status} {response.read()!r}")
            return json.load(response)

    def listed(self, route: str, **query: str) -> list[dict[str, Any]]:
        """Return the items of a route."""
        return list(self.read(route, **query)["items"])

    def is_up(self) -> bool:
        try:
            return bool(self.read("status"))
        except Failure:
            return False

    def running_on(self, job: str) -> list[str]:
        """Return the node of each running task of the job, as this host reports it."""
        tasks = self.listed("tasks", job=job)
        return [task["node_name"] for task in tasks if task["state"] == "running"]

    def load(self, application: str) -> str:
        """Load an application's image and return the image name."""
        self.cli("image", "load", "-i", image_archive(application), timeout=600)
        return image_name(application)
