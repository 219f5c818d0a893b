"""Compare pods with native replicas, and measure the idle listener. Use a release build.

Each start is timed from the client's command until all 50 containers run on three nodes, as that
client's own API reports it. A Deployment is compared with one service, and 50 separate pods with
50 services in one job file. The candidates take turns, and each figure is the median of its rounds.
"""

import json
import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from .common import (
    Agent,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    image_name,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, Host, host_cluster
from .kubernetes.install import install_kubectl
from .kubernetes.kubectl import (
    IDLE,
    IMAGE,
    LISTEN,
    Kubectl,
    pod,
    template,
    workload,
    write_kubeconfig,
)
from .network.lab import background, own_resolv_conf

COUNT = 50
TIMEOUT = 300
SETTLE_SECONDS = 5

MAX_TIME_RATIO = 1.5
MAX_IDLE_MIB = 5


def main() -> int:
    parser = argument_parser("bench kubernetes", __doc__)
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    args = parser.parse_args()
    apt_install(*HOST_PACKAGES)
    client, archive = install_kubectl(), image_archive("busybox")
    enter_private_namespaces()

    with scratch_dir() as scratch, own_resolv_conf(scratch):
        memory = medians(
            "MiB idle",
            args.rounds,
            {
                "no listener": partial(idle_mib, args.starling, scratch, []),
                "listener": partial(idle_mib, args.starling, scratch, [LISTEN]),
            },
        )
        with host_cluster(args.starling, 3, scratch, flags=[LISTEN]) as hosts:
            host = hosts[0]
            host.cli("image", "load", "-i", archive)
            host.cli("image", "tag", image_name("busybox"), IMAGE)
            kubectl = Kubectl(client, write_kubeconfig(host, scratch / "kubeconfig"))
            deployment = workload("Deployment", template("bench", IDLE), replicas=COUNT)
            bare = [pod(f"bench-{number}", IDLE) for number in range(COUNT)]
            # Distributes the image, starts the network and fills kubectl's cache.
            start_pods(host, kubectl, [deployment])
            times = medians(
                "s",
                args.rounds,
                {
                    "native replicas": partial(start_natively, host, 1),
                    "Deployment": partial(start_pods, host, kubectl, [deployment]),
                    "separate jobs": partial(start_natively, host, COUNT),
                    "separate pods": partial(start_pods, host, kubectl, bare),
                },
            )

    report = Report()
    for name, native in (("Deployment", "native replicas"), ("separate pods", "separate jobs")):
        ratio = times[name] / times[native]
        with report.test(f"{name} against {native}: {ratio:.2f}"):
            if ratio > MAX_TIME_RATIO:
                raise Failure(f"the target is at most {MAX_TIME_RATIO}")
    idle = memory["listener"] - memory["no listener"]
    with report.test(f"the idle listener needs {idle:.1f} MiB"):
        if idle > MAX_IDLE_MIB:
            raise Failure(f"the target is at most {MAX_IDLE_MIB} MiB")
    return report.finish()


def medians(unit: str, count: int, candidates: dict[str, Callable[[], float]]) -> dict[str, float]:
    rounds = [{name: measure() for name, measure in candidates.items()} for _ in range(count)]
    result = {name: statistics.median(it[name] for it in rounds) for name in candidates}
    for name, median in result.items():
        each = ", ".join(f"{it[name]:.2f}" for it in rounds)
        print(f"{name:16}{median:8.2f} {unit} ({each})", flush=True)
    return result


def idle_mib(binary: Path, scratch: Path, flags: Sequence[str]) -> float:
    """Return the resident memory of a new agent."""
    with Agent(binary, scratch / f"idle-{time.monotonic_ns()}", flags=flags) as agent:
        pid = agent.json("status")["pid"]
        time.sleep(SETTLE_SECONDS)
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(it.split()[1]) for it in lines if it.startswith("Rss:")) / 1024


def start_natively(host: Host, jobs: int) -> float:
    job = {"image": IMAGE, "command": ["sh", "-ec", IDLE], "replicas": COUNT // jobs}
    names = [f"bench-{number}" for number in range(jobs)]
    file = host.directory / "jobs.json"
    file.write_text(json.dumps(dict.fromkeys(names, job)))

    def all_run() -> bool:
        return sum(it["state"] == "running" for it in host.items("ps")) == COUNT

    started = time.monotonic()
    host.cli("deploy", file, timeout=TIMEOUT)
    wait_until("the replicas", all_run, TIMEOUT, interval=0.1)
    seconds = time.monotonic() - started
    host.cli("rm", "--force", *names, timeout=TIMEOUT)
    wait_until_idle(host)
    return seconds


def start_pods(host: Host, kubectl: Kubectl, objects: Sequence[dict[str, object]]) -> float:
    log = kubectl.config.with_name("watch.log")
    columns = "custom-columns=PHASE:.status.phase,NAME:.metadata.name"

    def all_run() -> bool:
        return (
            len({it for it in log.read_text().split("\n")[:-1] if it.startswith("Running")})
            >= COUNT
        )

    with background(*kubectl.argv("get", "pods", "--watch", "-o", columns), log=log):
        started = time.monotonic()
        kubectl.apply(*objects)
        wait_until("the pods", all_run, TIMEOUT, interval=0.02)
        seconds = time.monotonic() - started
    kubectl("delete", "deployments,pods", "--all", "--wait=false")
    wait_until("the pods to be deleted", lambda: not kubectl.names("pods"), TIMEOUT)
    wait_until_idle(host)
    return seconds


def wait_until_idle(host: Host) -> None:
    wait_until("all tasks to stop", lambda: not host.items("ps"), TIMEOUT)
    time.sleep(SETTLE_SECONDS)


if __name__ == "__main__":
    run_main(main)
