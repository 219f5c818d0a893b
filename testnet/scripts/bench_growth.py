"""Measure how costs grow with a node's workload, and its idle footprint. Use a release build.

`cpu` compares the agent's CPU time per operation at a tenth of the workload and at all of it.
`docker` times whole commands against Starling and dockerd. `placement` times job starts with and
without replicas that no node can run. `footprint` compares an idle node with an idle dockerd.
`idle` compares the CPU time of an idle node as it fills. `writes` measures its daily disk writes.
"""

import argparse
import itertools
import os
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import bench_growth_idle as idle
from .bench_growth_engines import (
    NODE_CPUS,
    Engine,
    Node,
    call,
    concurrently,
    cpu_ms,
    proc_total,
    start_dockerd,
    start_starling,
)
from .common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    expect,
    image_archive,
    run_main,
    wait_until,
)
from .common.docker import DOCKER_PACKAGES, docker_programs
from .docker.client import Tools, install_tools
from .kubernetes.install import install_kubectl
from .kubernetes.kubectl import IDLE, IMAGE, PORT, Kubectl, is_ready, pod
from .network.lab import background

Operation = Callable[[], object]

GROWTH = 10
SETTLE_SECONDS = 3
# The agent finishes some work, such as removing a container, after it replies.
CLEANUP_SECONDS = 0.2
PLACEMENT_ROUNDS = 5
PLACEMENT_PAUSE_SECONDS = 0.05
DOCKER_PROGRAMS = ["dockerd", "containerd", "containerd-shim-runc-v2", "runc"]

MAX_CPU_RATIO = 2
MAX_DOCKERD_RATIOS = {"docker run --rm": 0.15, "docker inspect": 1, "docker ps": 1}
MAX_FINISHED_RATIO = 1.2
MAX_DAILY_MIB = 20
MAX_PLACEMENT_RATIO = 1.1
MAX_BINARY_MB = 50
MAX_PSS_MIB = 37


class Options(argparse.Namespace):
    starling: Path
    only: list[str]
    containers: int
    finished: int
    pending: int
    pending_services: int
    idle_containers: int
    idle_finished: int
    idle_seconds: int
    samples: int


def main() -> int:
    parts = {
        "cpu": bench_cpu,
        "docker": bench_docker,
        "placement": bench_placement,
        "footprint": bench_footprint,
        "idle": bench_idle,
        "writes": bench_writes,
    }
    parser = argument_parser("bench growth", __doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="run these")
    for flag, default, meaning in (
        ("--containers", 400, "running containers; in `cpu`, a quarter of them are pods"),
        ("--finished", 5000, "finished jobs in `cpu`"),
        ("--pending", 1000, "replicas that no node can run"),
        ("--pending-services", 1, "services that these replicas belong to"),
        ("--idle-containers", 20, "containers in `footprint`"),
        ("--idle-finished", 10000, "finished jobs in `idle`"),
        ("--idle-seconds", 60, "duration of each measurement in `footprint` and `idle`"),
        ("--samples", 20, "repetitions of each operation"),
    ):
        text = f"{meaning} (default: {default})"
        parser.add_argument(flag, type=positive, default=default, metavar="N", help=text)
    options = parser.parse_args(namespace=Options())
    if "cpu" in options.only and options.containers < 2 * GROWTH:
        parser.error(f"`cpu` needs --containers of at least {2 * GROWTH}")
    if options.pending % options.pending_services:
        parser.error("--pending must be a multiple of --pending-services")
    apt_install(*DOCKER_PACKAGES, "iproute2", "procps")
    tools = install_tools()
    image_archive("busybox")

    report = Report()
    for name in options.only:
        started = time.monotonic()
        parts[name](options, tools, report)
        print(f"`{name}` took {time.monotonic() - started:.0f} s\n", flush=True)
    return report.finish()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def check_target(report: Report, name: str, value: float, limit: float) -> None:
    with report.test(f"{name} {value:.2f}"):
        if value > limit:
            raise Failure(f"the target is at most {limit:g}")


def bench_cpu(options: Options, tools: Tools, report: Report) -> None:
    client, address = install_kubectl(), f"127.0.0.1:{PORT}"
    costs = []
    with start_starling(options.starling, tools, f"--kube-listen={address}") as node:
        config = node.scratch / "kubeconfig"
        config.write_text(node.agent.cli("kubeconfig", "--server", f"https://{address}").stdout)
        os.environ.update(node.docker.env, KUBECONFIG=str(config))
        kubectl = Kubectl(client, config)
        finished = 0
        for divisor in (GROWTH, 1):
            containers, jobs = options.containers // divisor, options.finished // divisor
            print(f"{containers} containers and {jobs} finished jobs", flush=True)
            concurrently(node.add_finished_job, range(finished, jobs))
            finished = jobs
            pods = max(containers // 4, 1)
            grow_pods(kubectl, pods)
            node.grow_containers(containers - pods)
            time.sleep(SETTLE_SECONDS)
            expect("running tasks", node.agent.json("status")["tasks_running"], containers)
            costs.append(cpu_costs(node, kubectl, options.samples))
    small, large = costs
    for name in small:
        text = f"{name}: {small[name]:.2f} ms of CPU, then {large[name]:.2f} ms, ratio"
        check_target(report, text, large[name] / small[name], MAX_CPU_RATIO)


def grow_pods(kubectl: Kubectl, count: int) -> None:
    numbers = range(len(kubectl.names("pods")), count)
    kubectl.apply(*(pod(f"p{number}", IDLE) for number in numbers))
    wait_until("the pods", lambda: all(map(is_ready, kubectl.get("pods")["items"])), 300, 1)


def cpu_costs(node: Node, kubectl: Kubectl, samples: int) -> dict[str, float]:
    """Return the agent's mean CPU milliseconds per operation, including its background work."""
    pid = node.agent.json("status")["pid"]

    def cost(operation: Operation) -> float:
        operation()
        time.sleep(CLEANUP_SECONDS)
        before = cpu_ms(pid)
        for _ in range(samples):
            operation()
        time.sleep(CLEANUP_SECONDS)
        return (cpu_ms(pid) - before) / samples

    before = cpu_ms(pid)
    time.sleep(SETTLE_SECONDS)
    print(f"  idle: {(cpu_ms(pid) - before) / SETTLE_SECONDS:.2f} ms of CPU a second", flush=True)
    costs = {
        "docker inspect": cost(partial(node.docker.cli, "inspect", "c0")),
        "kubectl get pod NAME": cost(partial(kubectl, "get", "pod", "p0")),
        "starling run --rm": cost(partial(node.agent.cli, "run", "--rm", IMAGE, "true")),
        "docker run --rm": cost(partial(node.docker.cli, "run", "--rm", IMAGE, "true")),
    }
    with pod_watch(kubectl) as change_pod:
        costs["pod watch event"] = cost(change_pod)
    with docker_events(node) as pause_and_unpause:
        costs["Docker event"] = cost(pause_and_unpause) / 2
    return costs


@contextmanager
def pod_watch(kubectl: Kubectl) -> Iterator[Operation]:
    """Watch all pods. The operation annotates one pod and waits for the event."""
    log = kubectl.config.with_name("watch.log")
    columns = "custom-columns=NAME:.metadata.name,MARK:.metadata.annotations.mark"

    def change() -> None:
        mark = str(time.monotonic_ns())
        kubectl("annotate", "--overwrite", "pod", "p0", f"mark={mark}")
        wait_until("the watch event", lambda: mark in log.read_text(), interval=0.005)

    with background(*kubectl.argv("get", "pods", "--watch", "-o", columns), log=log):
        wait_until("the list of pods", lambda: "p0" in log.read_text())
        yield change


@contextmanager
def docker_events(node: Node) -> Iterator[Operation]:
    """Follow `docker events`. The operation causes two events and waits for each."""
    log = node.scratch / "events.log"

    def cause(action: str) -> None:
        def count() -> int:
            return log.read_text().split().count(action)

        before = count()
        call(node.docker, "POST", f"/containers/c0/{action}")
        wait_until(f"the {action} event", lambda: count() > before, interval=0.005)

    def pause_and_unpause() -> None:
        cause("pause")
        cause("unpause")

    flags = [f"--since={time.time():.6f}", "--format={{.Action}}"]
    with background(node.docker.binary, "events", *flags, log=log):
        # The client prints nothing when it has connected.
        time.sleep(1)
        yield pause_and_unpause


def bench_docker(options: Options, tools: Tools, report: Report) -> None:
    with start_starling(options.starling, tools) as node:
        starling = command_times(node, options)
    with start_dockerd(tools) as engine:
        dockerd = command_times(engine, options)
    for name, limit in MAX_DOCKERD_RATIOS.items():
        times = f"Starling {starling[name]:.1f} ms, dockerd {dockerd[name]:.1f} ms"
        text = f"{name} beside {options.containers} containers: {times}, ratio"
        check_target(report, text, starling[name] / dockerd[name], limit)


def command_times(engine: Engine, options: Options) -> dict[str, float]:
    """Return the median milliseconds of each command. The first sample is a warm-up."""

    def median(*args: str) -> float:
        times = []
        for _ in range(options.samples + 1):
            started = time.monotonic()
            engine.docker.cli(*args)
            times.append(time.monotonic() - started)
        return statistics.median(times[1:]) * 1000

    engine.grow_containers(options.containers)
    time.sleep(SETTLE_SECONDS)
    return {
        "docker inspect": median("inspect", "c0"),
        "docker ps": median("ps"),
        "docker run --rm": median("run", "--rm", IMAGE, "true"),
    }


def bench_placement(options: Options, tools: Tools, report: Report) -> None:
    names = (f"probe-{number}" for number in itertools.count())
    services = [f"pending-{number}" for number in range(options.pending_services)]
    alone: list[float] = []
    beside: list[float] = []
    with start_starling(options.starling, tools) as node:

        def measure(pending_jobs: int) -> list[float]:
            time.sleep(1)
            expect("pending jobs", node.agent.json("status")["jobs_pending"], pending_jobs)
            return [placement_ms(node, next(names)) for _ in range(options.samples + 1)][1:]

        # The two cases take turns, so that a change in the machine's load affects both.
        for _ in range(PLACEMENT_ROUNDS):
            alone += measure(0)
            for service in services:
                node.submit(service, replicas=options.pending // len(services), cpus=NODE_CPUS + 1)
            beside += measure(len(services))
            node.agent.cli("rm", "--force", *services)
    for pending, times in ((0, alone), (options.pending, beside)):
        median, p95 = statistics.median(times), sorted(times)[len(times) * 95 // 100]
        print(f"{pending} pending replicas: median {median:.2f} ms, p95 {p95:.2f} ms")
    ratio = statistics.median(beside) / statistics.median(alone)
    check_target(report, "placement: ratio of the medians", ratio, MAX_PLACEMENT_RATIO)


def placement_ms(node: Node, name: str) -> float:
    """Return the time from submitting a job until its process has started."""
    launch = partial(call, node.api, "GET", f"/v1/jobs/{name}/launch")
    started = time.monotonic()
    node.submit(name)
    wait_until(f"{name} to start", lambda: launch()["state"] == "started", interval=0.001)
    elapsed = time.monotonic() - started
    node.wait(name)
    call(node.api, "DELETE", f"/v1/jobs/{name}")
    time.sleep(PLACEMENT_PAUSE_SECONDS)
    return elapsed * 1000


def bench_idle(options: Options, tools: Tools, report: Report) -> None:
    binary, jobs, seconds = options.starling, options.idle_finished, options.idle_seconds
    counts = [max(options.containers // GROWTH, 1), options.containers]

    def check(name: str, costs: list[float], limit: float) -> None:
        text = f"{name}: {costs[0]:.2f} ms of CPU a second, then {costs[1]:.2f} ms, ratio"
        check_target(report, text, costs[1] / costs[0], limit)

    costs = idle.beside_finished_jobs(binary, tools, jobs, seconds)
    check(f"idle with no and {jobs} finished jobs", costs, MAX_FINISHED_RATIO)
    costs = idle.beside_containers(binary, tools, counts, seconds)
    check(f"idle with {counts[0]} and {counts[1]} containers", costs, MAX_CPU_RATIO)


def bench_writes(options: Options, _tools: Tools, report: Report) -> None:
    text = f"{idle.SERVICES} services with health checks, MiB written a day:"
    check_target(report, text, idle.daily_mib(options.starling), MAX_DAILY_MIB)


@dataclass(frozen=True)
class Footprint:
    processes: int
    pss_mib: float
    file_backed_mib: float
    cpu_percent: float
    written_kib_per_second: float

    def __str__(self) -> str:
        return (
            f"{self.processes} processes, PSS {self.pss_mib:.1f} MiB "
            f"({self.pss_mib - self.file_backed_mib:.1f} anonymous, "
            f"{self.file_backed_mib:.1f} file-backed), "
            f"{self.cpu_percent:.3f}% of a core, writes {self.written_kib_per_second:.2f} KiB/s"
        )


def bench_footprint(options: Options, tools: Tools, report: Report) -> None:
    with start_starling(options.starling, tools) as node:
        starling = idle_footprint(node, options)
    with start_dockerd(tools) as engine:
        dockerd = idle_footprint(engine, options)
    size = options.starling.stat().st_size / 1e6
    programs = [docker_programs() / name for name in DOCKER_PROGRAMS]
    docker_size = sum(program.stat().st_size for program in programs) / 1e6
    print(f"idle with {options.idle_containers} containers")
    print(f"  Starling: {size:.1f} MB, {starling}")
    print(f"  dockerd, containerd, shims and runc: {docker_size:.1f} MB, {dockerd}")
    check_target(report, "binary size in MB:", size, MAX_BINARY_MB)
    check_target(report, "PSS in MiB:", starling.pss_mib, MAX_PSS_MIB)


def idle_footprint(engine: Engine, options: Options) -> Footprint:
    engine.grow_containers(options.idle_containers)
    time.sleep(SETTLE_SECONDS)
    # The kernel does not count a write to a page that is already dirty.
    os.sync()
    pids, seconds = engine.pids(), options.idle_seconds
    try:
        cpu, written = sum(map(cpu_ms, pids)), proc_total(pids, "io", "write_bytes")
        time.sleep(seconds)
        cpu = sum(map(cpu_ms, pids)) - cpu
        written = proc_total(pids, "io", "write_bytes") - written
        pss, files = (proc_total(pids, "smaps_rollup", name) / 1024 for name in ("Pss", "Pss_File"))
    except OSError as error:
        raise Failure(f"a process exited during the idle measurement: {error}") from error
    return Footprint(len(pids), pss, files, cpu / seconds / 10, written / seconds / 1024)


if __name__ == "__main__":
    run_main(main)
