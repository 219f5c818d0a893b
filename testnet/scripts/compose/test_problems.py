"""A project's failed and crashing services are problems, and its stopped ones are not."""

import pytest

from .steps import eventually, new_project, service

pytestmark = pytest.mark.breadth


def test_failed_service_is_listed_until_it_is_stopped(cluster):
    def listed():
        problems = cluster.hosts[-1].read("status")["problems"]
        return [(it["code"], it["subject"]) for it in problems if "job" in it]

    # Its first process ignores SIGTERM, so a stop ends it with exit code 137.
    stubborn = {"image": "busybox", "command": ["sleep", "1d"], "stop_grace_period": "1s"}
    stopped = new_project(cluster, "stopped")
    stopped.define({"a": stubborn, "b": stubborn})
    stopped.through("docker", "up", "-d")
    stopped.through("docker", "stop", "a")
    stopped.through("docker", "kill", "b")

    failed = new_project(cluster, "failed")
    failed.define({"app": service("sleep 1; exit 3")})
    failed.compose("up", "-d")
    eventually("the problems", listed, [("task_failed", "failed-app")])
    cluster.first.cli("stop", "failed-app")
    eventually("the problems", listed, [])


def test_up_does_not_report_a_crash_loop_as_ready(cluster):
    def codes():
        return [it["code"] for it in cluster.first.read("status")["problems"] if "job" in it]

    project = new_project(cluster, "loop")
    project.define({"app": service("sleep 1; exit 3", restart="always")})
    project.compose("up", "-d")
    eventually("the problems", codes, ["task_crashing"])
    assert project.compose("up", "-d", "--wait", check=False).returncode != 0
