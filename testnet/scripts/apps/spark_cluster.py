"""Three hosts that have the Spark image, and spark-submit on the first of them."""

import json
import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from ..common import Arg, Failure, expect, wait_until
from ..common.hosts import Host
from ..frameworks.install import PYTHON, Clients
from ..frameworks.wire import Json, request
from ..kubernetes.kubectl import PORT, Kubectl, eventually, write_kubeconfig
from ..network.lab import Process, background
from . import spark_driver
from .spark_image import IMAGE

TIMEOUT = 240
UI_PORT = 4040
# Halves the processor time that a short-lived JVM needs.
QUICK_START = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
SETTINGS = {
    "spark.kubernetes.container.image": IMAGE,
    "spark.executor.memory": "512m",
    "spark.driver.memory": "512m",
    "spark.executor.extraJavaOptions": QUICK_START,
    "spark.driver.extraJavaOptions": QUICK_START,
    # A host has 8 CPUs, so no two executors share one.
    "spark.kubernetes.executor.request.cores": "5",
    "spark.scheduler.minRegisteredResourcesRatio": "1",
    "spark.scheduler.maxRegisteredResourcesWaitingTime": f"{TIMEOUT}s",
    # Longer than any wait of the tests: Spark must learn of a lost executor from the API.
    "spark.network.timeout": f"{3 * TIMEOUT}s",
}


@dataclass(frozen=True)
class Application:
    """A running spark-submit."""

    process: Process
    log: Path
    host: Host
    commands: BinaryIO

    def printed(self, pattern: str) -> list[str]:
        return re.findall(pattern, self.log.read_text(errors="replace"), re.MULTILINE)

    def wait(self) -> None:
        self.commands.close()
        try:
            expect("exit code of spark-submit", self.process.wait(TIMEOUT), 0)
        except subprocess.TimeoutExpired as error:
            raise Failure("spark-submit did not end") from error

    def start_shuffle(self, partitions: int, seconds: int) -> None:
        self.commands.write(f"{partitions} {seconds}\n".encode())

    def expect_sums(self) -> None:
        def ended() -> bool:
            return bool(self.printed("^sums ")) or self.process.poll() is not None

        wait_until("the shuffle", ended, TIMEOUT)
        numbers, keys = spark_driver.NUMBERS, spark_driver.KEYS
        sums = [sum(range(key, numbers, keys)) for key in range(keys)]
        expect("sums", [json.loads(it) for it in self.printed("^sums (.*)")], [sums])

    def monitor(self, resource: str) -> Any:
        """Read the driver's monitoring API."""
        address, base = f"{self.host.address}:{UI_PORT}", "/api/v1/applications"
        listed = request(address, "GET", base).text
        if not (ids := re.findall(r'"id" *: *"([^"]+)"', listed)):
            raise Failure("the application has not started")
        return request(address, "GET", f"{base}/{ids[0]}/{resource}").json()

    def executors(self) -> list[Json]:
        return [it for it in self.monitor("executors") if it["id"] != "driver"]


@dataclass(frozen=True)
class Submitter:
    hosts: Sequence[Host]
    scratch: Path
    home: Path
    kubectl_binary: Path
    mesos: Clients

    def kubectl(self, namespace: str) -> Kubectl:
        """Return a client whose token is limited to the namespace."""
        config = self.scratch / f"{namespace}.kubeconfig"
        if not config.exists():
            write_kubeconfig(self.hosts[0], config, "--namespace", namespace)
        return Kubectl(self.kubectl_binary, config, namespace)

    def tasks(self, namespace: str) -> list[Json]:
        tasks = self.hosts[0].listed("tasks", all="true")
        return [it for it in tasks if it["task"].startswith(f"{namespace}/")]

    def nodes(self, namespace: str) -> list[str]:
        """Return the node of each running task."""
        return sorted(it["node_name"] for it in self.tasks(namespace) if it["state"] == "running")

    def wait_for_nodes(self, namespace: str, count: int) -> list[str]:
        def running() -> list[str]:
            nodes = self.nodes(namespace)
            expect(f"number of tasks, on {nodes}", len(nodes), count)
            return nodes

        return wait_until(f"tasks in {namespace}", running, TIMEOUT, interval=0.5)

    def expect_nothing_left(self, namespace: str) -> None:
        eventually("all tasks to stop", lambda: self.nodes(namespace), [])
        objects = "pods,configmaps,services"
        eventually("all objects to be deleted", lambda: self.kubectl(namespace).names(objects), [])
        jobs = self.hosts[0].items("jobs", "-a")
        expect("jobs", [it["name"] for it in jobs if it["name"].startswith(f"{namespace}/")], [])

    @contextmanager
    def submit(
        self, namespace: str, settings: Mapping[str, object], *args: Arg
    ) -> Iterator[Application]:
        """Without `args`, run `spark_driver`."""
        host, log = self.hosts[0], self.scratch / f"{namespace}.log"
        fifo = log.with_suffix(".fifo")
        os.mkfifo(fifo)
        args = args or (spark_driver.__file__, fifo)
        variables = {
            "HOME": self.scratch,
            "KUBECONFIG": self.kubectl(namespace).config,
            "PYSPARK_PYTHON": PYTHON,
            "SPARK_HOME": self.home,
            "SPARK_SUBMIT_OPTS": QUICK_START,
        }
        environment = ["env", *(f"{name}={value}" for name, value in variables.items())]
        options = ["--master", f"k8s://https://{host.address}:{PORT}"]
        if "--deploy-mode" not in args:
            # Spark's default is the host's name, which containers cannot resolve.
            options += ["--conf", f"spark.driver.host={host.address}"]
        for name, value in {
            **SETTINGS,
            "spark.kubernetes.namespace": namespace,
            **settings,
        }.items():
            options += ["--conf", f"{name}={value}"]
        program = self.home / "bin/spark-submit"
        with (
            fifo.open("r+b", buffering=0) as commands,
            background(*host.prefix, *environment, program, *options, *args, log=log) as process,
        ):
            try:
                yield Application(process, log, host, commands)
            except Failure as failure:
                lines = [it for it in log.read_text().splitlines() if not it.startswith("\t")]
                tail = "\n".join(it[:300] for it in lines[-25:])
                pods = self.kubectl(namespace).run("get", "pods", "-o", "wide", check=False).stdout
                raise Failure(f"{failure}\n{pods}spark-submit:\n{tail}") from failure
