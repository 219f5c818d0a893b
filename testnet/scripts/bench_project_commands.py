"""Times the commands of a project with two services, beside Docker Compose on dockerd."""

import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .cluster import start_cluster
from .common import Failure, Report
from .compose.steps import Project, home_project, service
from .projects.dockerd import docker_compose, dockerd
from .projects.steps import SETUP
from .volumes.steps import archives

FIRST_UP = "first up"
# Each with the version of the file.
COMMANDS = {
    FIRST_UP: ("1", ["up", "-d"]),
    "unchanged up": ("1", ["up", "-d"]),
    "changed up": ("2", ["up", "-d"]),
    "ps": ("2", ["ps"]),
    "stop": ("2", ["stop"]),
    "start": ("2", ["start"]),
    "down -v": ("2", ["down", "-v"]),
}
Times = dict[str, list[float]]


def _time(project: Project, compose: Callable[..., object], times: Times, *flags: str) -> None:
    for name, (version, command) in COMMANDS.items():
        db = service(restart="always", volumes=["db:/data"])
        app = service(restart="always", environment={"VERSION": version}, depends_on=["db"])
        project.define({"db": db, "app": app}, volumes={"db": None})
        began = time.monotonic()
        compose(*command, *(flags if name == FIRST_UP else ()))
        times[name].append(time.monotonic() - began)


def compare(binary: Path, rounds: int, report: Report) -> None:
    peer: Times = defaultdict(list)
    own: dict[int, Times] = {1: defaultdict(list), 2: defaultdict(list)}
    with start_cluster(binary, SETUP) as cluster:
        for number in range(rounds):
            for copies, times in own.items():
                project = home_project(cluster, f"shop{copies}-{number}")
                _time(project, project.compose, times, f"--copies={copies}")
        with dockerd(cluster.first, archives()["busybox"]) as docker:
            for number in range(rounds):
                project = home_project(cluster, f"docker-{number}")
                _time(project, partial(docker_compose, docker, project), peer)
    print(f"{'median, in ms':<16}{'--copies 1':>12}{'--copies 2':>12}{'Docker':>12}")
    for name in COMMANDS:
        medians = (statistics.median(times[name]) for times in (own[1], own[2], peer))
        print(f"{name:<16}" + "".join(f"{1000 * median:>12.0f}" for median in medians))
    ratio = statistics.median(own[2][FIRST_UP]) / statistics.median(peer[FIRST_UP])
    with report.test(f"the first up with two copies takes {ratio:.2f} of Docker's time"):
        if ratio > 1:
            raise Failure("the target is at most 1")
