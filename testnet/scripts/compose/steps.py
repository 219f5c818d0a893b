"""The cluster setup of the Compose tests, and a project in that cluster."""

import json
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Any, Self

from ..cluster import DOCKER_LISTEN, DOCKER_SOCKET, Cluster, Setup
from ..common import Agent, Arg, Failure, apt_install, expect, run, wait_until
from ..common.command import Result
from ..common.docker import DOCKER_PACKAGES
from ..common.hosts import Host
from ..docker.client import install_tools
from ..docker.registry import REGISTRY_PACKAGES
from ..volumes.steps import archives
from .shop import shop_images

TIMEOUT = 40
BUILDAH_STORE = Path("/var/lib/containers")
# A guarded directory, on each host's own disk.
HOME = Path("/home/testnet")
CLIENTS = ("starling", "docker")
Json = dict[str, Any]

# The overlay provides the mount point without a change to this machine's /home.
MOUNT_HOME = f"""
mkdir -p /run/home/upper/{HOME.name} /run/home/work "$1/home"
mount -t overlay -o lowerdir=/home,upperdir=/run/home/upper,workdir=/run/home/work overlay /home
mount --bind "$1/home" {HOME}
"""


class Workstation(Host):
    """A host with two cores and a home directory."""

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self.flags = ["--cpus=2", "--memory=4Gi"]

    def power_on(self) -> None:
        super().power_on()
        run(*self.prefix, "sh", "-ec", MOUNT_HOME, "sh", self.disk)


def eventually(what: str, actual: Callable[[], object], expected: object) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT)


def json_lines(result: Result) -> list[Json]:
    return [json.loads(line) for line in result.stdout.splitlines()]


def error_of(result: Result) -> Json:
    """Return the error of a command that ran with `--json` and must have failed."""
    if result.returncode == 0:
        raise Failure(f"the command succeeded: {result.stdout}{result.stderr}")
    try:
        return dict(json.loads(result.stderr.splitlines()[-1])["error"])
    except (IndexError, KeyError, ValueError) as error:
        raise Failure(f"the command printed no error code: {result.stderr}") from error


def http_get(address: str, port: int) -> str:
    try:
        with urllib.request.urlopen(f"http://{address}:{port}/", timeout=3) as response:
            return str(response.read().decode().strip())
    except OSError as error:
        raise Failure(f"{address}:{port}: {error}") from error


def service(script: str = ":", on: Host | None = None, **keys: Any) -> Json:
    """Return a busybox service that runs a script and then waits for its stop signal."""
    command = ["sh", "-ec", f"trap exit TERM; {script}; sleep 1d & wait".replace("$", "$$")]
    placement = {"x-starling": {"constraint": [f"node.hostname=={on.name}"]}} if on else {}
    if keys.get("restart") == "always":
        # By default, a rolling update watches each new replica for 5 s.
        keys["deploy"] = {"update_config": {"monitor": "100ms"}, **keys.get("deploy", {})}
    return {"image": "busybox", "command": command, **placement, **keys}


def server(page: str, on: Host | None = None, **keys: Any) -> Json:
    """Return a service that serves this page, and the client's address at /cgi-bin/peer."""
    peer = r"printf '#!/bin/sh\necho; echo $REMOTE_ADDR' >cgi-bin/peer; chmod +x cgi-bin/*"
    return service(f"cd /tmp; mkdir -p cgi-bin; {peer}; echo {page} >index.html; httpd", on, **keys)


class Project:
    """A directory in which commands run. Only the machine of `client` has it."""

    def __init__(self, client: Agent, directory: Path, flags: Sequence[str] = ()) -> None:
        self.client = client
        self.flags = flags
        self.user: Sequence[str] = ()
        self.directory = directory
        self.name = directory.name
        self.files.mkdir(parents=True, exist_ok=True)

    @property
    def files(self) -> Path:
        """The same directory as this process reaches it."""
        return self.client.path(self.directory) if isinstance(self.client, Host) else self.directory

    def as_user(self, uid: int) -> Self:
        """Return the project as used by a member of the group that may open the agent's sockets."""
        project = copy(self)
        group = self.client.socket.stat().st_gid
        project.user = ["setpriv", f"--reuid={uid}", f"--regid={uid}", f"--groups={group}"]
        return project

    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            (self.files / name).parent.mkdir(parents=True, exist_ok=True)
            (self.files / name).write_text(text)

    def define(self, services: Mapping[str, Json], **sections: object) -> None:
        """The file names the project, so that all of its checkouts are accepted."""
        document = {"services": services, "name": self.name, **sections}
        self.write({"compose.yaml": json.dumps(document, indent=2)})

    def argv(self, *args: Arg, env: Mapping[str, str] | None = None) -> list[Arg]:
        variables = [f"{name}={it}" for name, it in {**self.client.env, **(env or {})}.items()]
        start: list[Arg] = ["env", "-C", self.directory, *variables, self.client.binary]
        return [*self.client.prefix, *self.user, *start, *self.flags, *args]

    def cli(
        self, *args: Arg, check: bool = True, stdin: str = "", env: Mapping[str, str] | None = None
    ) -> Result:
        return run(*self.argv(*args, env=env), check=check, stdin=stdin, timeout=300)

    def compose(self, *args: Arg, check: bool = True, stdin: str = "") -> Result:
        return self.cli("compose", *args, check=check, stdin=stdin)

    def through(
        self, client: str, *args: Arg, check: bool = True, socket: Path = DOCKER_SOCKET
    ) -> Result:
        """Run a Compose command with one of `CLIENTS`."""
        if client == "starling":
            return self.compose(*args, check=check)
        env = {"DOCKER_HOST": f"unix://{socket}", "HOME": self.client.env["HOME"]}
        start: list[Arg] = [*self.client.prefix, "env", "-C", self.directory]
        return run(*start, install_tools().compose, *args, check=check, env=env)

    def request(
        self, route: str, body: object = None, socket: Path | None = None
    ) -> tuple[int, Any]:
        """Send a request such as `GET /v1/jobs`, and return the status and the JSON reply."""
        method, path = route.split()
        curl: list[Arg] = ["curl", "-sS", "-w%{http_code}", "-X", method]
        curl += ["--unix-socket", socket or self.client.socket]
        curl += [] if body is None else ["--json", json.dumps(body)]
        reply = run(*self.client.prefix, *self.user, *curl, f"http://localhost{path}").stdout
        return int(reply[-3:]), json.loads(reply[:-3] or "null")

    def as_request(self) -> Json:
        """Return the body with which the dashboard sends the project's file to /v1/apply."""
        sections = {"name": self.name, **json.loads((self.files / "compose.yaml").read_text())}
        return {"file": "".join(f"{key}: {json.dumps(part)}\n" for key, part in sections.items())}

    def error(self, *args: Arg) -> Json:
        return error_of(self.cli("--json", *args, check=False))

    def reports(self, *args: Arg) -> dict[str, Json]:
        """Run `up`, `plan` or `deploy`, and return its report on each service."""
        items = json_lines(self.cli("--json", *args))
        return {item["name"].removeprefix(f"{self.name}-"): item for item in items}

    def changes(self, *args: Arg) -> list[str]:
        """Return the services that the command does not report as unchanged."""
        return sorted(name for name, it in self.reports(*args).items() if it["done"] != "unchanged")

    def up(self, *flags: Arg) -> list[str]:
        """Bring the project up, wait until it is healthy, and return the changed services."""
        return self.changes("compose", "up", "--wait", "--wait-timeout=90", *flags)

    def tasks(self, *flags: Arg) -> dict[str, list[Json]]:
        """Return the tasks of each service."""
        tasks: dict[str, list[Json]] = {}
        for task in json.loads(self.compose("ps", "--format=json", *flags).stdout)["items"]:
            tasks.setdefault(task["labels"]["com.docker.compose.service"], []).append(task)
        return tasks

    def nodes(self) -> dict[str, list[str]]:
        """Return the nodes of each service's running tasks."""
        return {
            name: sorted(task["node_name"] for task in tasks if task["state"] == "running")
            for name, tasks in self.tasks().items()
        }

    def sh(self, service: str, script: str) -> str:
        return self.compose("exec", "-T", service, "sh", "-ec", script).stdout.strip()

    def start_times(self, *services: str) -> list[str]:
        """Return when each service's first process started. A restart changes the value."""
        return [self.sh(name, "cut -d' ' -f22 /proc/1/stat") for name in services]


def new_project(cluster: Cluster, name: str, host: Host | None = None) -> Project:
    host = host or cluster.hosts[0]
    return Project(host, host.disk / "projects" / name)


def home_project(cluster: Cluster, name: str, host: Host | None = None) -> Project:
    return Project(host or cluster.first, HOME / name)


def cut_power(host: Host) -> None:
    """Cut the power after saving what the test wrote to the host's disk."""
    run("sync", "--file-system", host.path(host.disk))
    host.power_off()


def remote_project(cluster: Cluster, name: str) -> Project:
    """Return a project on an operator's machine, which runs no agent."""
    peer = ["--peer", cluster.hosts[0].address]
    return Project(_operator(cluster), cluster.scratch / "operator" / name, peer)


def names_of(cluster: Cluster, kind: str) -> list[str]:
    """Return the names of all volumes, networks, secrets or configs."""
    return sorted(item["name"] for item in cluster.hosts[0].items(kind, "ls"))


def job_names(cluster: Cluster) -> list[str]:
    return sorted(job["name"] for job in cluster.hosts[0].listed("jobs", all="true"))


def _operator(cluster: Cluster) -> Agent:
    return Agent(cluster.first.binary, cluster.scratch / "operator")


def _install() -> None:
    apt_install("busybox-static", "buildah", "curl", "runc", "socat", *REGISTRY_PACKAGES)
    apt_install(*DOCKER_PACKAGES)
    install_tools()
    archives()
    shop_images()


def _mount(scratch: Path) -> None:
    # The hosts' disks are much faster in memory.
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)
    # Every run starts with an empty build cache, and leaves that of this machine alone.
    BUILDAH_STORE.mkdir(exist_ok=True)
    (scratch / "buildah").mkdir()
    run("mount", "--bind", scratch / "buildah", BUILDAH_STORE)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")


def _prepare(cluster: Cluster) -> None:
    operator = _operator(cluster)
    # The hosts have their own mount namespaces by now, so they cannot see the operator's files.
    run("mount", "-t", "tmpfs", "tmpfs", cluster.scratch / "operator")
    operator.cli("login", cluster.first.cli("invite", "--operator", "-q").stdout.strip())
    cluster.hosts[1].load("busybox")
    cluster.first.cli("image", "load", "-i", archives()["stateful"])


SETUP = Setup(
    flags=[DOCKER_LISTEN], hosts=[Workstation] * 3, install=_install, mount=_mount, prepare=_prepare
)
