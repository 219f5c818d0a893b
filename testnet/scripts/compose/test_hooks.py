"""Lifecycle hooks, and the log driver none."""

import pytest

from ..cluster import Cluster
from ..common import expect
from .steps import Json, eventually, new_project, service

pytestmark = pytest.mark.breadth


def hook(script: str, **keys: object) -> Json:
    return {"command": ["sh", "-ec", script.replace("$", "$$")], **keys}


def test_hooks_run_once_around_each_start_and_stop(cluster: Cluster) -> None:
    project = new_project(cluster, "hooks")
    project.write({"data/log": ""})
    options = {"working_dir": "/data", "environment": {"WORD": "start"}}
    world = service(
        "trap 'echo signal >>/data/log; exit' TERM",
        restart="always",
        volumes=["./data:/data"],
        post_start=[hook("sleep 0.5; echo $WORD >>log", **options)],
        pre_stop=[hook("test ! -e /data/busy"), hook("sleep 0.5; echo stop >>/data/log")],
    )

    def log() -> list[str]:
        return (project.files / "data/log").read_text().split()

    cycle = ["start", "stop", "signal"]
    project.define({"world": world})
    project.compose("up", "-d")
    expect("after up", log(), ["start"])
    project.define({"world": world | {"environment": {"VERSION": "2"}}})
    project.up()
    expect("after a recreation", log(), [*cycle, "start"])

    project.write({"data/busy": ""})
    expect("a failing pre_stop", project.error("compose", "stop")["code"], "hook_failed")
    project.sh("world", "rm /data/busy")
    project.compose("pause")
    project.compose("stop", "-t", "5")
    expect("after the stop of a paused container", log(), cycle * 2)

    project.define({"world": world | {"post_start": [hook("false")]}})
    expect("a failing post_start", project.error("compose", "up", "-d")["code"], "service_failed")
    project.compose("down")
    expect("after down", log(), [*cycle, *cycle, "stop", "signal"])


def test_hooks_run_once_between_the_clients(cluster: Cluster) -> None:
    project = new_project(cluster, "mixed")
    project.write({"data/log": ""})
    hooks = {key: [hook(f"echo {key} >>/data/log")] for key in ("post_start", "pre_stop")}
    project.define({"world": service(restart="always", volumes=["./data:/data"], **hooks)})
    project.up()
    project.through("docker", "restart")
    cycle = ["post_start", "pre_stop"]

    def log() -> list[str]:
        return (project.files / "data/log").read_text().split()

    eventually("after Docker Compose's restart", log, [*cycle, "post_start"])
    project.through("docker", "down")
    project.through("docker", "up", "-d")
    expect("a stop without the hook", project.error("compose", "stop")["code"], "other_client")
    project.up()
    expect("after the replacement", log(), [*cycle * 3, "post_start"])
    project.through("docker", "down")
    expect("in the end", log(), cycle * 4)


def test_the_log_driver_none_keeps_no_output(cluster: Cluster) -> None:
    project = new_project(cluster, "unlogged")
    quiet = service("echo hidden-$((6 * 7))", logging={"driver": "none"})
    project.define({"quiet": quiet, "loud": service("echo shown")})
    project.up()
    eventually("the other output", lambda: "shown" in project.compose("logs").stdout, True)
    expect("output in the logs", "hidden-42" in project.compose("logs").stdout, False)
    attached = project.compose("run", "--rm", "-T", "quiet", "echo", "attached")
    expect("the output of an attached run", attached.stdout.strip(), "attached")
