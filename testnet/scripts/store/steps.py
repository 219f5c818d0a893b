"""The clusters, workloads and common steps of the store tests."""

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from ..cluster import ALL_CLIENTS, Cluster, install_clients
from ..common import apt_install, expect, run, wait_until
from ..common.hosts import Host
from ..common.images import busybox_layer, write_images
from ..common.recipes import BUSYBOX_CONFIG
from ..frameworks.wire import Json, Reply, bearer, request
from ..kubernetes.kubectl import IDLE, manifest, workload

T = TypeVar("T")
R = TypeVar("R")

TIMEOUT = 40
MARATHON_PORT = 8080
SHELL = ["sh", "-c", IDLE]


@dataclass(frozen=True)
class Release:
    """What one replica runs. A field is None where a front end does not show it."""

    image: str | None = None
    # The last word of the command.
    argument: str | None = None
    # The variable MODE.
    mode: str | None = None

    def command(self, name: str) -> list[str]:
        return [*SHELL, name, str(self.argument)]

    def run_args(self, name: str) -> list[str]:
        """Return arguments for `starling run`, `docker run` or `docker service create`."""
        return ["--name", name, "-e", f"MODE={self.mode}", str(self.image), *self.command(name)]


V1, V2, V3 = RELEASES = [Release(f"app:{n}", f"arg{n}", f"mode{n}") for n in (1, 2, 3)]


def archive() -> Path:
    """Return the images. Each has its name in /image."""
    tags = [str(release.image) for release in RELEASES]
    images = {tag: ([busybox_layer(f"printf {tag} >image")], BUSYBOX_CONFIG) for tag in tags}
    return write_images("releases", images)


def install() -> None:
    apt_install("curl", "strace")
    install_clients()
    archive()


def prepare(cluster: Cluster) -> None:
    for host in cluster.hosts:
        host.cli("image", "load", "-i", archive())
        token = host.cli("token", "create", "-q", "--role", "admin").stdout.strip()
        (host.directory / "token").write_text(token)
        # The first calls write the clients' files, so they must not run concurrently.
        cluster.docker(host)
        cluster.kubectl(host)


class LargeHost(Host):
    """Has capacity for 100 containers."""

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self.flags = ["--cpus=32", "--memory=32Gi"]


FLAGS = (*ALL_CLIENTS.flags, f"--marathon-listen=0.0.0.0:{MARATHON_PORT}")
THREE_HOSTS = replace(ALL_CLIENTS, flags=FLAGS, install=install, prepare=prepare)
ONE_HOST = replace(THREE_HOSTS, hosts=[LargeHost])


def concurrently(action: Callable[[T], R], items: Iterable[T], workers: int = 32) -> list[R]:
    with ThreadPoolExecutor(workers) as pool:
        return list(pool.map(action, items))


def authorization(host: Host) -> dict[str, str]:
    return bearer((host.directory / "token").read_text())


def marathon(host: Host, method: str, path: str, body: object = None) -> Reply:
    address = f"{host.address}:{MARATHON_PORT}"
    return request(address, method, f"/v2/{path}", body, authorization(host))


def app(name: str, release: Release) -> Json:
    container = {"type": "DOCKER", "docker": {"image": release.image}}
    task = {"args": release.command(name), "env": {"MODE": release.mode}, "container": container}
    return {"id": name, "cpus": 0.1, "mem": 32, **task}


def pod_spec(name: str, release: Release) -> Json:
    main = {"name": "main", "image": release.image, "args": release.command(name)}
    return {"containers": [{**main, "env": [{"name": "MODE", "value": release.mode}]}]}


def deployment(name: str, release: Release = V1, replicas: int = 1) -> Json:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec(name, release)}
    # By default an update observes each new pod for 5 s.
    return workload("Deployment", template, replicas=replicas, minReadySeconds=1)


def values(kind: str, name: str, data: dict[str, str]) -> Json:
    """Return a Secret or ConfigMap. Annotations repeat its content, to expose a mixed merge."""
    encoded = {key: b64encode(text.encode()).decode() for key, text in data.items()}
    document = manifest(kind, name, data=encoded if kind == "Secret" else data)
    document["metadata"]["annotations"] = {f"content/{key}": text for key, text in data.items()}
    return document


def content(document: Json) -> dict[str, str | None]:
    """Return the content that `values` was given."""
    annotations = document["metadata"]["annotations"]
    return {key: annotations.get(f"content/{key}") for key in document["data"]}


def user_of(kind: str, name: str) -> Json:
    """Return a Deployment that mounts the Secret or ConfigMap of its name at /values."""
    source = {"secret": {"secretName": name}} if kind == "Secret" else {"configMap": {"name": name}}
    user = deployment(name)
    spec = user["spec"]["template"]["spec"]
    spec["volumes"] = [{"name": "values", **source}]
    spec["containers"][0]["volumeMounts"] = [{"name": "values", "mountPath": "/values"}]
    return user


def mode_in(variables: Iterable[str]) -> str:
    return ",".join(line.removeprefix("MODE=") for line in variables if line.startswith("MODE="))


@dataclass(frozen=True)
class Process:
    workload: str
    release: Release
    # Its directory in the host's /proc.
    path: Path


def processes(cluster: Cluster, name: str | None = None) -> list[Process]:
    """Read the replicas from the hosts' process tables, without asking an agent."""
    found = []
    for host in cluster.hosts:
        for path in host.path(Path("/proc")).glob("[0-9]*"):
            # The process may exit at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                argv = (path / "cmdline").read_text().split("\0")[:-1]
                if argv[:3] == SHELL and name in (None, argv[3]):
                    mode = mode_in((path / "environ").read_text().split("\0"))
                    release = Release((path / "root/image").read_text(), argv[-1], mode)
                    found.append(Process(argv[3], release, path))
    return found


def running(cluster: Cluster, name: str) -> list[Release]:
    return [process.release for process in processes(cluster, name)]


def mounted(cluster: Cluster, name: str) -> list[dict[str, str]]:
    """Return the files in /values of each replica, without `..data` and its target."""
    found = []
    for process in processes(cluster, name):
        with suppress(FileNotFoundError, ProcessLookupError):
            files = (process.path / "root/values").glob("[!.]*")
            found.append({file.name: file.read_text() for file in files})
    return found


def containers(cluster: Cluster, host: Host | None = None) -> dict[str, Any]:
    """Return the name and the state of every container, by id."""
    status, rows = cluster.docker(host).request("GET", "/containers/json?all=1")
    expect(f"status of the listing {rows}", status, 200)
    return {row["Id"]: (",".join(row["Names"]).lstrip("/"), row["State"]) for row in rows}


@contextmanager
def agent_down(host: Host) -> Iterator[None]:
    """Kill the agent, and start it after the block. Its tasks keep running."""
    pid = host.read("status")["pid"]
    run(*host.prefix, "kill", "-KILL", str(pid))
    wait_for_exit(host, pid)
    yield
    host.up()


def wait_for_exit(host: Host, pid: int) -> None:
    process = host.path(Path(f"/proc/{pid}"))
    wait_until("the agent to exit", lambda: not process.exists(), TIMEOUT, interval=0.02)
