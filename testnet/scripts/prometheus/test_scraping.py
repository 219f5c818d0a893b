"""Checks that Debian's Prometheus finds three agents through service discovery and scrapes them."""

import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from ..cluster import Setup
from ..common import (
    Failure,
    cached,
    expect,
    run,
    wait_until,
)
from ..common.cache import locked
from ..common.debian import SUITE
from ..common.hosts import Host
from .access import https_origin, viewer_token

pytestmark = pytest.mark.breadth

NODES = ["n1", "n2", "n3"]
ADDRESS = "127.0.0.1:9090"
TASK_SERIES = [
    "container_cpu_usage_seconds_total",
    "container_memory_usage_bytes",
    "container_memory_working_set_bytes",
    "container_processes",
    "container_last_seen",
]


class HttpsHost(Host):
    def __init__(self, *args):
        super().__init__(*args)
        self.flags = [*self.flags, f"--http-listen={self.address}:0"]


def unpack_prometheus(root: Path) -> None:
    """Unpack the package, because installing it would start a system service."""
    with locked("apt"):
        run("apt-get", "-q", "update", check=False, timeout=600)
        run("apt-get", "-q", "download", "prometheus", cwd=root.parent, timeout=600)
    run("dpkg-deb", "--extract", next(root.parent.glob("*.deb")), root)


def write_config(agents: list[Host], directory: Path) -> Path:
    """Write the configuration of node/docs/monitoring.md. It verifies the agents' certificates."""
    certificates = directory / "starling.pem"
    certificates.write_text(
        "".join(it.path(it.data / "http-cert.pem").read_text() for it in agents)
    )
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


def install():
    return cached("prometheus", SUITE, unpack_prometheus)


def start_prometheus(cluster):
    config = write_config(cluster.hosts, cluster.scratch)
    cluster.cleanup.enter_context(prometheus(install(), config))


@pytest.fixture
def cluster_setup():
    return Setup(hosts=[HttpsHost] * 3, install=install, prepare=start_prometheus)


def test_discovery_finds_every_node(cluster):
    wait_for_targets(NODES)
    wait_for_series("starling_nodes_known == 3", ["node"], [[node] for node in NODES])


def test_series_follow_tasks_from_start_to_removal(cluster):
    host = cluster.first
    host.cli("run", "-d", "--name", "web", "--replicas", "3", "--exec", "--", "sleep", "1h")
    wait_until("the replicas", lambda: host.read("status")["tasks_running"] == 3)
    # Each task is reported by its own node.
    tasks = host.items("ps", "web")
    expected = [[task["task"], task["node_name"], "default", "web"] for task in tasks]
    for name in TASK_SERIES:
        wait_for_series(f"{name} > 0", ["name", "node", "namespace", "starling_job"], expected)

    loop = ["sh", "-c", "while :; do :; done"]
    host.cli("run", "-d", "--name", "busy", "--cpus", "0.2", "--exec", "--", *loop)
    wait_for_series("container_last_seen", ["starling_job"], [["busy"], *[["web"]] * 3])
    rate = "rate(container_cpu_usage_seconds_total[5s]) > 0.02 < 1.5"
    wait_for_series(rate, ["starling_job"], [["busy"]])

    host.cli("rm", "web", "busy")
    wait_for_series("container_last_seen", ["name"], [])


@pytest.mark.destroys_cluster
def test_removed_node_leaves_discovery(cluster):
    wait_for_targets(NODES)
    cluster.first.cli("node", "rm", NODES[-1])
    wait_for_targets(NODES[:-1])
