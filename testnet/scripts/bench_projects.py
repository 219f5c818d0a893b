"""Time a Compose project's commands, and its failover from a power cut until all containers run.

For the failover it has `--copies 2` and four busybox services, three of them in a chain.
Each round has a new cluster of three hosts with the default delays. Use a release build.
"""

import random
import statistics
import time
from pathlib import Path

from .bench_project_commands import compare
from .cluster import Setup, start_cluster
from .common import Failure, Report, argument_parser, expect, run_main, wait_until
from .common.hosts import Host
from .compose.steps import new_project, service

TARGET_SECONDS = 15
SETTLE_SECONDS = 8
TIMEOUT = 120
SERVICES = {
    "db": service(
        restart="always",
        volumes=["db:/data"],
        healthcheck={"test": ["CMD", "true"], "interval": "1s"},
    ),
    "cache": service(volumes=["/data"]),
    "app": service(
        restart="always",
        volumes=["./uploads:/data"],
        depends_on={
            "db": {"condition": "service_healthy"},
            "cache": {"condition": "service_started"},
        },
    ),
    "web": service(
        restart="always", volumes=["./conf:/conf:ro"], ports=["8080:80"], depends_on=["app"]
    ),
}
STATEFUL = ("db", "cache", "app")


def main() -> int:
    parser = argument_parser("bench projects", __doc__)
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="(default: 5)")
    parser.add_argument("--only", choices=["commands", "failover"])
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    report = Report()
    if args.only != "failover":
        compare(args.starling, args.rounds, report)
    if args.only == "commands":
        return report.finish()
    median = statistics.median(measure(args.starling) for _ in range(args.rounds))
    with report.test(f"all containers run again after a median of {median:.1f} s"):
        if median > TARGET_SECONDS:
            raise Failure(f"the target is at most {TARGET_SECONDS} s")
    return report.finish()


def measure(binary: Path) -> float:
    with start_cluster(binary, Setup()) as cluster:
        home, observer, _ = cluster.hosts
        home.load("busybox")
        project = new_project(cluster, "shop")
        project.define(SERVICES, volumes={"db": {}})
        project.write({"conf/web.conf": "listen 80\n"})
        project.compose("up", "--wait", "--copies=2")
        for name in STATEFUL:
            project.sh(name, f"echo {name} | dd of=/data/marker conv=fsync")
        wait_until(
            "the project to be ready for failover",
            lambda: home.listed("projects")[0]["verdict"]["survives"],
        )
        # The cut must not be in step with the heartbeats or the lease.
        time.sleep(SETTLE_SECONDS + random.random())
        cut = time.monotonic()
        home.power_off()
        seconds = return_times(observer, home, cut)
        for name in STATEFUL:
            marker = observer.cli("exec", f"shop-{name}", "cat", "/data/marker").stdout
            expect(f"the marker of {name}", marker.strip(), name)
    print(", ".join(f"{name} {after:.2f} s" for name, after in seconds.items()), flush=True)
    return max(seconds.values())


def return_times(observer: Host, lost: Host, cut: float) -> dict[str, float]:
    """Return the seconds from the cut until each service ran on another host."""
    seconds: dict[str, float] = {}

    def returned() -> bool:
        for task in observer.listed("tasks"):
            if task["state"] == "running" and task["node_name"] != lost.name:
                name = task["labels"]["com.docker.compose.service"]
                seconds.setdefault(name, time.monotonic() - cut)
        expect("running services", sorted(seconds), sorted(SERVICES))
        return True

    wait_until("the project to run again", returned, TIMEOUT, interval=0.1)
    return seconds


if __name__ == "__main__":
    run_main(main)
