"""The agent, not a socket or a request, owns the names and the removal of containers."""

import json
from functools import partial
from threading import Barrier

import pytest

from ..common import run, wait_until
from ..docker.client import Client, install_tools
from ..volumes.steps import eventually
from .steps import (
    ONE_HOST,
    TIMEOUT,
    V1,
    V2,
    agent_down,
    concurrently,
    containers,
    processes,
    running,
)


@pytest.fixture
def cluster_setup():
    return ONE_HOST


def create(docker, name):
    body = json.dumps({"Image": V2.image, "Cmd": V2.command(name), "Env": [f"MODE={V2.mode}"]})
    return docker.request("POST", f"/containers/create?name={name}", body)


def test_second_removal_leaves_a_newer_container_intact(cluster):
    docker = cluster.docker()

    def remove_and_create(old):
        assert docker.request("DELETE", f"/containers/{old}?force=1")[0] in (204, 404, 409)
        return create(docker, "reused")

    for _ in range(5):
        # The removal at its exit races with those of the clients.
        old = docker.output("run", "-d", "--rm", *V1.run_args("reused"))
        replies = concurrently(remove_and_create, [old] * 4)
        (new,) = [body["Id"] for status, body in replies if status == 201]
        docker.cli("start", new)
        assert docker.request("DELETE", f"/containers/{old}?force=1")[0] == 404
        assert containers(cluster) == {new: ("reused", "running")}
        eventually("the new container", partial(running, cluster, "reused"), [V2])
        docker.cli("rm", "-f", new)


def test_two_sockets_cannot_create_one_name(cluster):
    outside = cluster.docker()
    flags = ["-v", "/var/run/docker.sock:/engine.sock", "-l", "starling.docker.socket=deployer"]
    outside.cli("run", "-d", *flags, *V1.run_args("client"))
    (task,) = wait_until("the client", lambda: processes(cluster, "client"), TIMEOUT)
    inside = Client(install_tools(), task.path / "root/engine.sock", cluster.scratch / "inside")
    start = Barrier(2, timeout=TIMEOUT)

    def race(name, docker):
        start.wait()
        return create(docker, name)[0]

    names = [f"name{index:02}" for index in range(20)]
    for name in names:
        assert sorted(concurrently(partial(race, name), [outside, inside])) == [201, 409]
    assert outside.column("Names", "ps", "-a") == ["client", *names]


def test_garbage_collection_spares_containers_and_kubernetes_jobs(cluster):
    """An agent collects every 30 s from its start, so this precedes the tests that restart it."""
    host, docker, kubectl = cluster.first, cluster.docker(), cluster.kubectl()
    docker.cli("run", "-d", "--name", "kept", V1.image, "sh", "-c", "echo row >/file; exit 7")
    assert docker.output("wait", "kept") == "7"
    # Reading the files continues the container with another job.
    docker.cli("cp", "kept:/file", cluster.scratch / "before")
    kubectl("create", "job", "done", f"--image={V1.image}", "--", "true")
    kubectl("wait", "--for=condition=Complete", "job/done")
    host.cli("run", "--name", "collected", V1.image, "true")
    assert host.read("jobs/collected")
    ids = {job["id"] for job in host.json("jobs", "-a")["items"] if job["name"] != "collected"}
    # The limit is 100,000 tasks.
    for name in (f"array{index}" for index in range(5)):
        host.cli("run", "-d", "--name", name, "--array=20000", "--cpus=999", V1.image, "true")
        host.cli("stop", name)

    def collected():
        # Unlike a listing, this does not count the tasks of the arrays.
        return native.request("GET", "/v1/jobs/collected")[0] == 404

    native = Client(install_tools(), host.socket, cluster.scratch / "native")
    wait_until("garbage collection", collected, 90)
    jobs = {job["id"]: job["name"] for job in host.listed("jobs", all="true")}
    assert "collected" not in jobs.values()
    assert ids <= jobs.keys()
    state = docker.output("inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "kept")
    assert state == "exited 7"
    docker.cli("cp", "kept:/file", cluster.scratch / "after")
    assert (cluster.scratch / "after").read_text() == "row\n"
    assert kubectl.get("job", "done")["status"]["succeeded"] == 1


@pytest.mark.parametrize("exits", ["while_down", "afterwards"])
def test_automatic_removal_survives_an_agent_restart(cluster, exits):
    host = cluster.first
    container = cluster.docker().output("run", "-d", "--rm", *V1.run_args("brief"))
    (task,) = wait_until("the container", lambda: processes(cluster, "brief"), TIMEOUT)

    def end():
        run(*host.prefix, "kill", "-KILL", task.path.name)
        eventually("the container to exit", lambda: running(cluster, "brief"), [])

    with agent_down(host):
        if exits == "while_down":
            end()
    if exits == "afterwards":
        assert containers(cluster) == {container: ("brief", "running")}
        end()
    # No Docker request may be needed to start the removal.
    eventually("the job to be removed", lambda: host.listed("jobs", all="true"), [])
    assert containers(cluster) == {}
