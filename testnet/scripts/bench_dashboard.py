"""Measures the dashboard's load time, its transfer size, and its effect on placement.

Chromium shares the machine with the three agents, so its own CPU use counts as a slowdown.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from .common import (
    Agent,
    Failure,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.hosts import HOST_PACKAGES, host_cluster
from .prometheus.access import https_origin, viewer_token

NODES = ["n1", "n2", "n3"]
FLAGS = ["--no-service", "--listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]
HTTPS_PORT = 7829
HOST_FLAGS = [f"--http-listen=0.0.0.0:{HTTPS_PORT}"]
DASHBOARD = Path(__file__).resolve().parents[2] / "node/server/dashboard"
CAPACITY = ["--cpus=64", "--memory=256Gi"]
REPLICAS_PER_JOB = 100
DASHBOARDS = 10
# An address, and an element that shows that its data has arrived.
PAGES = {
    "overview": ("/", "[data-testid=health] ~ .cards article"),
    "jobs": ("/jobs", "tbody tr"),
    "job": ("/jobs/load-0", "tbody tr"),
    "node": ("/nodes/n2", ".facts"),
}
SERVICES_PER_PROJECT = 6
PROJECT_PAGES = {
    "overview with projects": ("/", "[aria-label=Projects] tbody tr"),
    "project": ("/projects/site-0", "[aria-label=Services] tbody tr"),
}

USABLE_TARGET_MS = 1000
TRANSFER_TARGET_KB = 300
SLOWDOWN_TARGET_PERCENT = 10


class Browser:
    """Drives node/server/dashboard/bench.js."""

    def __init__(self, process: "subprocess.Popen[str]", agent: Agent, origin: str) -> None:
        self._process = process
        self._origin = origin
        self._token = viewer_token(agent)

    def open(self, page: str) -> dict[str, float]:
        path, selector = (PAGES | PROJECT_PAGES)[page]
        target = {"url": f"{self._origin}/#{path}", "token": self._token, "selector": selector}
        return dict(self._call({"open": target}))

    def close_pages(self) -> None:
        self._call({"close": True})

    def _call(self, command: object) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(command), file=self._process.stdin, flush=True)
        if not (reply := self._process.stdout.readline()):
            raise Failure("the browser exited")
        return json.loads(reply)


@contextmanager
def start_browser(agent: Agent, origin: str) -> Iterator[Browser]:
    env = {"CHROMIUM": shutil.which("chromium") or "", **os.environ}
    command = ["node", str(DASHBOARD / "bench.js")]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=env) as process:
        yield Browser(process, agent, origin)


def submit_load(agent: Agent, tasks: int, running: int, scratch: Path) -> None:
    """Submit services with `tasks` replicas in all. Those beyond `running` stay pending.

    They wait for a job that never starts. Unplaceable replicas would be auctioned repeatedly,
    and that load would hide the cost of the dashboards.
    """
    gate = {"exec": True, "command": ["true"], "constraint": ["node.hostname==none"]}
    groups = [(running, []), (tasks - running, ["gate"])]
    jobs = [
        {
            "exec": True,
            "command": ["sleep", "1d"],
            "replicas": min(REPLICAS_PER_JOB, total - start),
            "cpus": "10m",
            "memory": "16m",
            "after": after,
        }
        for total, after in groups
        for start in range(0, total, REPLICAS_PER_JOB)
    ]
    body = scratch / "load.json"
    named = {f"load-{number}": job for number, job in enumerate(jobs)}
    body.write_text(json.dumps({"jobs": {"gate": gate, **named}}))
    curl = ["curl", "-sS", "--fail-with-body", "--unix-socket", str(agent.socket)]
    reply = run(*curl, "--json", f"@{body}", "http://localhost/v1/apply", timeout=600)
    if errors := [item["error"] for item in json.loads(reply.stdout)["items"] if item["error"]]:
        raise Failure(f"a job was refused: {errors[0]}")
    wait_until("the tasks", lambda: agent.json("status")["tasks_running"] == running, 900, 1)


def deploy_projects(agents: list[Agent], count: int) -> None:
    """Deploy projects with a volume and a published port each, through all agents in turn."""
    image = agents[0].load("busybox")
    service = {"image": image, "command": ["sleep", "1d"], "restart": "always"}

    def deploy(number: int) -> None:
        services: dict[str, object] = {f"s{own}": service for own in range(2, SERVICES_PER_PROJECT)}
        services["db"] = {**service, "volumes": ["data:/data"]}
        services["web"] = {**service, "ports": [f"{20000 + number}:80"]}
        file = json.dumps({"services": services, "volumes": {"data": {}}})
        request = {"file": file, "project": f"site-{number}", "compose": {"detach": True}}
        agents[number % len(agents)].post("apply", request)

    def healthy() -> int:
        projects = agents[0].listed("projects", status="true")
        return sum(project["status"]["health"] == "healthy" for project in projects)

    for number in range(count):
        deploy(number)
    wait_until("the projects", lambda: healthy() == count, 900, 2)


def placement_seconds(agent: Agent, seconds: float) -> float:
    """Return the mean time to place and run one task. A median would hide short stalls."""
    started = time.perf_counter()
    jobs = 0
    while (elapsed := time.perf_counter() - started) < seconds:
        agent.cli("run", "--rm", "--exec", "--", "true")
        jobs += 1
    return elapsed / jobs


def slowdown_percent(agent: Agent, browser: Browser, rounds: int, seconds: float) -> float:
    """Compare each round with the mean of the rounds without dashboards before and after it."""
    names = list(PAGES)
    before = placement_seconds(agent, seconds)
    ratios = []
    for _ in range(rounds):
        for number in range(DASHBOARDS):
            browser.open(names[number % len(names)])
        watched = placement_seconds(agent, seconds)
        browser.close_pages()
        after = placement_seconds(agent, seconds)
        milliseconds = " / ".join(f"{it * 1000:.1f}" for it in (before, watched, after))
        print(f"  ms per task before / with / after dashboards: {milliseconds}", flush=True)
        ratios.append(watched / statistics.mean([before, after]))
        before = after
    return (statistics.median(ratios) - 1) * 100


def cold_load(browser: Browser, page: str, rounds: int) -> tuple[float, float]:
    """Return the median milliseconds until the page is usable, and the most kilobytes sent."""
    samples = []
    for _ in range(rounds):
        samples.append(browser.open(page))
        browser.close_pages()
    milliseconds = statistics.median(it["milliseconds"] for it in samples)
    return milliseconds, max(it["bytes"] for it in samples) / 1000


def report(name: str, value: float, target: float, unit: str) -> bool:
    verdict = "ok  " if value <= target else "MISS"
    print(f"{verdict} {name}: {value:.1f} {unit} (target {target} {unit})", flush=True)
    return value <= target


def report_loads(browser: Browser, pages: Iterable[str], rounds: int) -> list[bool]:
    met = []
    for page in pages:
        milliseconds, kilobytes = cold_load(browser, page, rounds)
        met.append(report(f"{page} page usable", milliseconds, USABLE_TARGET_MS, "ms"))
        met.append(report(f"{page} page transfer", kilobytes, TRANSFER_TARGET_KB, "KB"))
    return met


def measure_projects(args: argparse.Namespace) -> list[bool]:
    with (
        scratch_dir() as scratch,
        host_cluster(args.starling, len(NODES), scratch, flags=HOST_FLAGS) as hosts,
        start_browser(hosts[0], f"https://{hosts[0].address}:{HTTPS_PORT}") as browser,
    ):
        deploy_projects([*hosts], args.projects)
        print(f"{args.projects} projects of {SERVICES_PER_PROJECT} containers", flush=True)
        return report_loads(browser, PROJECT_PAGES, args.rounds)


def measure_tasks(args: argparse.Namespace) -> list[bool]:
    running = min(args.running, args.tasks)
    with (
        scratch_dir() as scratch,
        https_cluster(args.starling, scratch, CAPACITY) as (agent, *_),
        start_browser(agent, https_origin(agent)) as browser,
    ):
        submit_load(agent, args.tasks, running, scratch)
        print(f"{args.tasks} tasks, {running} of them running", flush=True)
        met = report_loads(browser, PAGES, args.rounds)
        slowdown = slowdown_percent(agent, browser, args.rounds, args.seconds)
        name = f"placement slowdown with {DASHBOARDS} dashboards"
        return [*met, report(name, slowdown, SLOWDOWN_TARGET_PERCENT, "%")]


@contextmanager
def https_cluster(binary: Path, scratch: Path, capacity: list[str]) -> Iterator[list[Agent]]:
    """Start three agents on loopback, each with an HTTPS listener."""
    # Tasks run the binary as other users, who may be unable to reach the original.
    installed = Path(shutil.copy(binary, scratch / "starling"))
    agents = [Agent(installed, scratch / name, name, [*FLAGS, *capacity]) for name in NODES]
    with ExitStack() as stack:
        founder = stack.enter_context(agents[0])
        for agent in agents[1:]:
            stack.push(agent)
            invitation = founder.cli("invite", "-q").stdout.strip()
            agent.cli("join", invitation, "--name", agent.name, "--mdns=false", *agent.flags)
        wait_until(
            "all nodes to know each other",
            lambda: all(it.json("status")["view"]["heard"] == len(NODES) for it in agents),
        )
        yield agents


def main() -> int:
    parser = argument_parser("bench dashboard", __doc__)
    parser.add_argument("--tasks", type=int, default=10_000, help="tasks in the cluster")
    parser.add_argument("--running", type=int, default=1000, help="how many run; the rest wait")
    parser.add_argument("--rounds", type=int, default=5, help="repetitions of each measurement")
    parser.add_argument("--seconds", type=float, default=20, help="length of a placement round")
    parser.add_argument("--projects", type=int, default=50, help="projects in the second cluster")
    parser.add_argument("--only", choices=["tasks", "projects"], help="measure one cluster")
    args = parser.parse_args()
    if (
        min(args.tasks, args.projects) < 1
        or args.rounds < 1
        or args.running < 0
        or args.seconds <= 0
    ):
        parser.error("--running must not be negative, and the other numbers must be positive")

    apt_install("chromium", "curl", *HOST_PACKAGES)
    image_archive("busybox")
    if not (DASHBOARD / "node_modules").exists():
        run("npm", "ci", "--ignore-scripts", cwd=DASHBOARD, timeout=600)
    enter_private_namespaces()
    met = [] if args.only == "projects" else measure_tasks(args)
    met += [] if args.only == "tasks" else measure_projects(args)
    return 0 if all(met) else 1


if __name__ == "__main__":
    run_main(main)
