"""Checks that Debian's Prometheus finds three agents through service discovery and scrapes them."""

import json
import shutil
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from .common import (
    Agent,
    Failure,
    Report,
    apt_install,
    argument_parser,
    cached,
    enter_private_namespaces,
    expect,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .common.debian import SUITE

NODES = ["n1", "n2", "n3"]
FLAGS = ["--no-service", "--listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]
# Overcommitted, so that placement does not depend on the size of this machine.
CAPACITY = ["--cpus=8", "--memory=8Gi"]
ADDRESS = "127.0.0.1:9090"
TASK_SERIES = [
    "container_cpu_usage_seconds_total",
    "container_memory_usage_bytes",
    "container_memory_working_set_bytes",
    "container_processes",
    "container_last_seen",
]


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


def https_origin(agent: Agent) -> str:
    return f"https://{agent.json('status')['listeners']['http']}"


def viewer_token(agent: Agent) -> str:
    return agent.cli("token", "create", "-q", "--role", "viewer").stdout.strip()


def unpack_prometheus(root: Path) -> None:
    """Unpack the package, because installing it would start a system service."""
    run("apt-get", "-q", "update", check=False, timeout=600)
    run("apt-get", "-q", "download", "prometheus", cwd=root.parent, timeout=600)
    run("dpkg-deb", "--extract", next(root.parent.glob("*.deb")), root)


def write_config(agents: list[Agent], directory: Path) -> Path:
    """Write the configuration of node/docs/dashboard.md. It verifies the agents' certificates."""
    certificates = directory / "starling.pem"
    certificates.write_text("".join((it.data / "http-cert.pem").read_text() for it in agents))
    token = directory / "starling.token"
    token.write_text(viewer_token(agents[0]))
    client = {
        # Prometheus 2.42 sends no scheme to a discovery endpoint unless the type is given.
        "authorization": {"type": "Bearer", "credentials_file": str(token)},
        "tls_config": {"ca_file": str(certificates)},
    }
    discovery = {"url": f"{https_origin(agents[0])}/v1/discovery", "refresh_interval": "1s"}
    job = {"job_name": "starling", "http_sd_configs": [discovery | client], **client}
    config = directory / "prometheus.yml"
    config.write_text(json.dumps({"global": {"scrape_interval": "1s"}, "scrape_configs": [job]}))
    return config


@contextmanager
def prometheus(root: Path, config: Path) -> Iterator[None]:
    command = [
        str(root / "usr/bin/prometheus"),
        f"--config.file={config}",
        f"--storage.tsdb.path={config.with_name('tsdb')}",
        f"--web.listen-address={ADDRESS}",
        "--log.level=error",
    ]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.terminate()


def api(path: str, **parameters: str) -> Any:
    url = f"http://{ADDRESS}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]
    except OSError as error:
        raise Failure(f"cannot query Prometheus: {error}") from error


def wait_for_targets(nodes: list[str]) -> None:
    def all_up() -> bool:
        targets = api("targets")["activeTargets"]
        states = sorted((it["labels"]["node"], it["health"], it["lastError"]) for it in targets)
        expect("targets", states, [(node, "up", "") for node in nodes])
        return True

    wait_until("healthy targets", all_up)


def wait_for_series(query: str, labels: list[str], expected: list[list[str]]) -> None:
    """Wait until the query returns exactly one series for each list of label values."""

    def matches() -> bool:
        series = api("query", query=query)["result"]
        found = [[it["metric"].get(label, "") for label in labels] for it in series]
        expect(query, sorted(found), sorted(expected))
        return True

    wait_until("the series", matches)


def check(agents: list[Agent], report: Report) -> None:
    founder = agents[0]
    with report.test("discovery finds every node"):
        wait_for_targets(NODES)
        wait_for_series("starling_nodes_known == 3", ["node"], [[node] for node in NODES])

    with report.test("each task is reported by its own node"):
        founder.cli("run", "-d", "--name", "web", "--replicas", "3", "--exec", "--", "sleep", "1h")
        wait_until("the replicas", lambda: founder.json("status")["tasks_running"] == 3)
        tasks = founder.json("ps", "web")["items"]
        expected = [[task["task"], task["node_name"], "default", "web"] for task in tasks]
        for name in TASK_SERIES:
            wait_for_series(f"{name} > 0", ["name", "node", "namespace", "starling_job"], expected)

    with report.test("the CPU rate tells a busy task from idle ones"):
        loop = ["sh", "-c", "while :; do :; done"]
        founder.cli("run", "-d", "--name", "busy", "--cpus", "0.2", "--exec", "--", *loop)
        rate = "rate(container_cpu_usage_seconds_total[5s]) > 0.02 < 1.5"
        wait_for_series(rate, ["starling_job"], [["busy"]])

    with report.test("the series of removed tasks end"):
        founder.cli("rm", "web", "busy")
        wait_for_series("container_last_seen", ["name"], [])

    with report.test("a removed node leaves discovery"):
        founder.cli("node", "rm", NODES[-1])
        wait_for_targets(NODES[:-1])


def main() -> int:
    args = argument_parser("prometheus", __doc__).parse_args()
    apt_install("iproute2")
    root = cached("prometheus", SUITE, unpack_prometheus)
    enter_private_namespaces()
    report = Report()
    with (
        scratch_dir() as scratch,
        https_cluster(args.starling, scratch, CAPACITY) as agents,
        prometheus(root, write_config(agents, scratch)),
    ):
        check(agents, report)
    return report.finish()


if __name__ == "__main__":
    run_main(main)
