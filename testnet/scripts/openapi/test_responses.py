"""Checks an agent's responses against its OpenAPI document with schemathesis.

The agent runs in a private network namespace and is cordoned, so no generated job starts.
"""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ..cluster import Setup
from ..common import (
    Failure,
    apt_install,
    cached,
    run,
    wait_until,
)
from ..common.hosts import Host

SCHEMATHESIS = "schemathesis==4.32.5"
PORT = 8080
SECONDS = 60
CHECKS = "not_a_server_error,content_type_conformance,response_schema_conformance"
EXCLUDED = (
    # These would stop, reboot or uncordon the node.
    "shut_down",
    "stop_cluster",
    "start_reboot",
    "update_node",
    # These would dial generated addresses.
    "add_address",
    "add_alert",
    "configure_syslog",
    "seek_members",
    "set_tiebreaker",
    "configure_backups",
    "list_backups",
    "inspect_backup",
    "verify_backup",
    "restore_backup",
    "replace_node",
    "pull_image",
    "push_image",
    "ensure_image",
    # These block, or do not exchange JSON.
    "events",
    "wait_for_job",
    "read_logs",
    "follow_job",
    "open_session",
    "project_up",
    "import_volume",
    "deliver_edits",
    "load_images",
    "import_image",
    "upload_release",
)

# A generated image name can name any registry, so jobs must never pull.
HOOKS = """
import schemathesis

def forbid_pulls(value):
    if isinstance(value, dict):
        for child in value.values():
            forbid_pulls(child)
        if "image" in value:
            value["pull"] = "never"

@schemathesis.hook
def before_call(context, case, kwargs):
    forbid_pulls(case.body)
"""


def build_venv(path: Path) -> None:
    run(sys.executable, "-m", "venv", path)
    run(path / "bin/python", "-m", "pip", "install", SCHEMATHESIS, timeout=600)


def is_listening() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0


@contextmanager
def tcp_proxy(target: Path) -> Iterator[str]:
    """Yield a loopback URL that leads to a Unix socket."""
    listen = f"TCP-LISTEN:{PORT},bind=127.0.0.1,reuseaddr,fork,nodelay"
    with subprocess.Popen(["socat", listen, f"UNIX-CONNECT:{target}"]) as proxy:
        try:
            wait_until("the proxy listens", is_listening)
            yield f"http://127.0.0.1:{PORT}"
        finally:
            proxy.terminate()


def fuzz(venv: Path, url: str, seed: int, seconds: int, directory: Path) -> bool:
    hooks = directory / "hooks.py"
    hooks.write_text(HOOKS)
    result = run(
        venv / "bin/python",
        venv / "bin/schemathesis",
        "run",
        f"{url}/v1/openapi.json",
        f"--checks={CHECKS}",
        f"--seed={seed}",
        f"--max-time={seconds}",
        "--phases=fuzzing",
        "--max-examples=10",
        "--suppress-health-check=all",
        *(f"--exclude-operation-id={name}" for name in EXCLUDED),
        check=False,
        timeout=3 * seconds,
        env={"SCHEMATHESIS_HOOKS": str(hooks)},
        cwd=directory,
    )
    print(result.stdout + result.stderr)
    return result.returncode == 0


def install() -> Path:
    apt_install("python3-venv", "socat")
    return cached("schemathesis", (SCHEMATHESIS, sys.version), build_venv)


@pytest.fixture
def cluster_setup():
    return Setup(hosts=[Host], install=install)


@pytest.mark.breadth
@pytest.mark.destroys_cluster
def test_responses_match_the_document(cluster, seed, size):
    agent = cluster.first
    agent.cli("node", "cordon", agent.name)
    agent.cli("run", "-d", "--name", "web", "--replicas", "1", "--exec", "true")
    with tcp_proxy(agent.socket) as url:
        passed = fuzz(install(), url, seed, SECONDS * size, cluster.scratch)
    if any(task.get("node") for task in agent.json("ps", "-a")["items"]):
        raise Failure("a task was placed on the cordoned node")
    assert passed, "schemathesis failed; see its output"
