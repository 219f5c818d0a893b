"""Checks an agent's responses against its OpenAPI document with schemathesis.

The agent runs in a private network namespace and is cordoned, so no generated job starts.
"""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .common import (
    Agent,
    Failure,
    apt_install,
    argument_parser,
    cached,
    enter_private_namespaces,
    run,
    run_main,
    scratch_dir,
    wait_until,
)

SCHEMATHESIS = "schemathesis==4.32.5"
PORT = 8080
SECONDS = 60
CHECKS = "not_a_server_error,content_type_conformance,response_schema_conformance"
EXCLUDED = (
    # These would stop or uncordon the agent.
    "shut_down",
    "update_node",
    # These would dial generated addresses.
    "seek_members",
    "pull_image",
    "push_image",
    "ensure_image",
    # These block, or do not exchange JSON.
    "events",
    "wait_for_job",
    "read_logs",
    "follow_job",
    "open_session",
    "import_volume",
    "load_images",
    "import_image",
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


def fuzz(venv: Path, url: str, seed: int, directory: Path) -> bool:
    hooks = directory / "hooks.py"
    hooks.write_text(HOOKS)
    result = run(
        venv / "bin/python",
        venv / "bin/schemathesis",
        "run",
        f"{url}/v1/openapi.json",
        f"--checks={CHECKS}",
        f"--seed={seed}",
        f"--max-time={SECONDS}",
        "--phases=fuzzing",
        "--max-examples=10",
        "--suppress-health-check=all",
        *(f"--exclude-operation-id={name}" for name in EXCLUDED),
        check=False,
        timeout=3 * SECONDS,
        env={"SCHEMATHESIS_HOOKS": str(hooks)},
        cwd=directory,
    )
    print(result.stdout + result.stderr)
    return result.returncode == 0


def main() -> int:
    parser = argument_parser("openapi", __doc__)
    parser.add_argument("--seed", type=int, default=1, help="seeds the generated requests")
    args = parser.parse_args()
    apt_install("python3-venv", "socat")
    venv = cached("schemathesis", (SCHEMATHESIS, sys.version), build_venv)
    enter_private_namespaces()
    with scratch_dir() as directory, Agent(args.starling, directory) as agent:
        agent.cli("node", "cordon", agent.name)
        agent.cli("run", "-d", "--name", "web", "--replicas", "1", "--exec", "true")
        with tcp_proxy(agent.socket) as url:
            passed = fuzz(venv, url, args.seed, directory)
        if any(task.get("node") for task in agent.json("ps", "-a")["items"]):
            raise Failure("a task was placed on the cordoned node")
    return 0 if passed else 1


if __name__ == "__main__":
    run_main(main)
