"""Compare Starling's Engine API with Debian 13's dockerd through one CLI. Use a release build.

Each engine is one node that has the image, and uses its default network. The times are medians
of whole commands, so they include the client's own start.
"""

import json
import shutil
import statistics
import time
from pathlib import Path

from .common import (
    Agent,
    Arg,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    expect,
    image_archive,
    run_main,
    scratch_dir,
)
from .common.docker import DOCKER_PACKAGES, Docker
from .common.hosts import CAPACITY
from .docker.client import Client, install_tools
from .docker.steps import BUSYBOX, daemon

SERVICES = 10
RUN = "docker run --rm"
COMPOSE = f"docker compose up -d with {SERVICES} services"
MAX_RATIOS = {RUN: 0.15, COMPOSE: 0.2}


def main() -> int:
    parser = argument_parser("bench docker", __doc__)
    parser.add_argument("--rounds", type=int, default=5, help="(default: 5)")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    apt_install(*DOCKER_PACKAGES, "iproute2")
    tools = install_tools()
    image_archive("busybox")
    enter_private_namespaces()

    with scratch_dir() as scratch:
        project = scratch / "compose.yaml"
        services = {f"s{it}": {"image": BUSYBOX, "command": daemon()} for it in range(SERVICES)}
        project.write_text(json.dumps({"name": "bench", "services": services}))
        socket = scratch / "docker.sock"
        flags = [*CAPACITY, "--no-service", f"--docker-socket={socket}"]
        # Tasks run the binary as other users, who may be unable to reach the original.
        binary = Path(shutil.copy(args.starling, scratch / "starling"))
        with Agent(binary, scratch / "node", flags=flags):
            starling = measure(Client(tools, socket, scratch / "client-1"), project, args.rounds)
        with Docker(scratch / "dockerd") as docker:
            client = Client(tools, docker.socket, scratch / "client-2")
            dockerd = measure(client, project, args.rounds)

    report = Report()
    for name, seconds in starling.items():
        ratio = seconds / dockerd[name]
        times = f"Starling {seconds * 1000:.0f} ms, dockerd {dockerd[name] * 1000:.0f} ms"
        with report.test(f"{name}: {times}, ratio {ratio:.2f}"):
            if ratio > MAX_RATIOS[name]:
                raise Failure(f"the target is at most {MAX_RATIOS[name]:g}")
    return report.finish()


def measure(client: Client, project: Path, rounds: int) -> dict[str, float]:
    """Return the median seconds of each command. The first sample is a warm-up."""

    def seconds(*args: Arg) -> float:
        started = time.monotonic()
        client.cli(*args, timeout=120)
        return time.monotonic() - started

    client.cli("load", "-i", image_archive("busybox"))
    runs = [seconds("run", "--rm", BUSYBOX, "true") for _ in range(4 * rounds + 1)]
    ups = []
    for _ in range(rounds + 1):
        ups.append(seconds("compose", "-f", project, "up", "-d"))
        expect("states after `up`", client.column("State", "ps"), ["running"] * SERVICES)
        client.cli("compose", "-f", project, "down", timeout=120)
    return {RUN: statistics.median(runs[1:]), COMPOSE: statistics.median(ups[1:])}


if __name__ == "__main__":
    run_main(main)
