"""Starts Starling or dockerd for `bench growth`, fills it, and reads its resource use."""

import json
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from .common import Agent, Failure, expect, image_archive, image_name, run, scratch_dir
from .common.docker import Docker
from .common.namespaces import private_namespaces
from .docker.client import Client, Tools
from .kubernetes.kubectl import IMAGE

T = TypeVar("T")

LABEL = "bench-growth"
CONCURRENCY = 8
NODE_CPUS = 1000
CPUCLOCK_SCHED = 2


@dataclass(frozen=True)
class Engine:
    docker: Client
    scratch: Path

    def load_image(self) -> None:
        self.docker.cli("load", "-i", image_archive("busybox"))
        self.docker.cli("tag", image_name("busybox"), IMAGE)

    def containers(self) -> list[str]:
        """Return the ids of the running containers, without the pods that Starling also lists."""
        listed = call(self.docker, "GET", "/containers/json")
        return [container["Id"] for container in listed if LABEL in container["Labels"]]

    def grow_containers(self, count: int) -> None:
        """Start the containers c0, c1 and so on, until `count` run."""
        config = {
            "Image": IMAGE,
            "Cmd": ["sleep", "1d"],
            "StopSignal": "SIGKILL",
            "Labels": {LABEL: ""},
        }

        def start(number: int) -> None:
            call(self.docker, "POST", f"/containers/create?name=c{number}", config)
            call(self.docker, "POST", f"/containers/c{number}/start")

        concurrently(start, range(len(self.containers()), count))
        expect("running containers", len(self.containers()), count)

    def pids(self) -> list[int]:
        """Return the engine's own processes, whose arguments all name the scratch directory."""
        return [int(pid) for pid in run("pgrep", "--full", self.scratch.name).stdout.split()]


@dataclass(frozen=True)
class Node(Engine):
    agent: Agent
    api: Client

    def submit(self, name: str, **fields: object) -> None:
        """Submit a job that runs `true` without a container."""
        job = {"name": name, "exec": True, "command": ["true"], **fields}
        call(self.api, "POST", "/v1/jobs", job)

    def wait(self, name: str) -> None:
        state = call(self.api, "GET", f"/v1/jobs/{name}/wait")["state"]
        expect(f"state of {name}", state, "succeeded")

    def add_finished_job(self, number: int) -> None:
        self.submit(f"finished-{number}")
        self.wait(f"finished-{number}")


@contextmanager
def start_starling(binary: Path, tools: Tools, *extra_flags: str) -> Iterator[Node]:
    with private_namespaces(), scratch_dir() as scratch:
        socket = scratch / "docker.sock"
        flags = [f"--cpus={NODE_CPUS}", "--memory=1000Gi", "--no-service"]
        flags += [f"--docker-socket={socket}", *extra_flags]
        # A copy shares no pages with other agents, which would lower the PSS.
        installed = Path(shutil.copy(binary, scratch / "starling"))
        with Agent(installed, scratch / "node", flags=flags) as agent:
            home = scratch / "client"
            api = Client(tools, agent.socket, home)
            node = Node(Client(tools, socket, home), scratch, agent, api)
            node.load_image()
            yield node


@contextmanager
def start_dockerd(tools: Tools) -> Iterator[Engine]:
    with (
        private_namespaces(),
        scratch_dir() as scratch,
        # containerd and the shims get this path as an argument, so `Engine.pids` finds them.
        Docker(scratch / "dockerd", settings={"exec-root": f"/run/{scratch.name}"}) as daemon,
    ):
        engine = Engine(Client(tools, daemon.socket, scratch / "client"), scratch)
        engine.load_image()
        try:
            yield engine
        finally:
            # dockerd's shutdown has a time limit, after which it leaves containers running.
            concurrently(
                lambda container: engine.docker.request("POST", f"/containers/{container}/kill"),
                engine.containers(),
            )


def call(client: Client, method: str, path: str, body: object = None) -> Any:
    status, reply = client.request(method, path, None if body is None else json.dumps(body))
    if status >= 300:
        raise Failure(f"{method} {path} returned {status}: {reply}")
    return reply


def concurrently(action: Callable[[T], object], items: Iterable[T]) -> None:
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        list(pool.map(action, items))


def cpu_ms(pid: int) -> float:
    """Return the CPU time of all threads of a process, including those that have exited."""
    # Python lacks clock_getcpuclockid(3), which computes this id.
    return time.clock_gettime_ns(~pid << 3 | CPUCLOCK_SCHED) / 1e6


def proc_total(pids: Iterable[int], file: str, field: str) -> int:
    """Sum a field of /proc/PID/FILE over the processes."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/{file}").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{field}:"))
