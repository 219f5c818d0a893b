"""Testcontainers for Python and dockerode, run on a host as its users run them."""

import json
from functools import partial
from typing import Any

import pytest

from ..cluster import DOCKER_SOCKET, Cluster
from ..common import Arg, expect, run
from ..common.images import busybox_layer, write_archive
from ..common.venv import venv_python
from ..volumes.steps import eventually
from .install import PROGRAMS, install_dockerode, install_testcontainers, ryuk_image
from .steps import BUSYBOX

pytestmark = pytest.mark.breadth


def run_program(cluster: Cluster, *argv: Arg, **variables: str) -> Any:
    host = cluster.first
    env = {"DOCKER_HOST": f"unix://{DOCKER_SOCKET}", "HOME": str(host.directory), **variables}
    return json.loads(run(*host.prefix, *argv, env=env, timeout=60).stdout)


def test_testcontainers(cluster: Cluster) -> None:
    client = cluster.docker()
    client.cli("load", "-i", ryuk_image())
    client.cli("load", "-i", write_archive("unrelated", [busybox_layer()], {}))
    client.cli("create", "--name", "unrelated", BUSYBOX)
    client.cli("network", "create", "unrelated")
    client.cli("volume", "create", "unrelated")
    names = {"network": "Name", "volume": "Name", "image": "Repository"}
    before = {kind: client.column(name, kind, "ls") for kind, name in names.items()}

    program = [venv_python(), "-B", PROGRAMS / "session.py", BUSYBOX]
    seen = run_program(cluster, *program, PYTHONPATH=str(install_testcontainers()))
    expect("pages", seen, {"published": "hello\n", "by_alias": "hello\n"})
    eventually("containers after Ryuk", partial(client.column, "Names", "ps", "-a"), ["unrelated"])
    for kind, name in names.items():
        eventually(f"{kind}s after Ryuk", partial(client.column, name, kind, "ls"), before[kind])


def test_dockerode_run_returns_after_its_output(cluster: Cluster) -> None:
    runs = 20
    program = ["node", PROGRAMS / "run.js", BUSYBOX, str(runs)]
    seen = run_program(cluster, *program, NODE_PATH=str(install_dockerode()))
    expect("codes and output", seen, [[index, f"{index}\r\n"] for index in range(runs)])
