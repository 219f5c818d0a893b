"""A change through one front end meets a pending, held or stopped state of another."""

import json
from functools import partial

import pytest

from ..kubernetes.kubectl import manifest
from ..volumes.steps import eventually
from .steps import V1, V2, V3, deployment, pod_spec, processes, running, values


def expect_running(cluster, name, releases):
    eventually(f"the replicas of {name}", partial(running, cluster, name), releases)


def main_container(workload):
    return workload["spec"]["template"]["spec"]["containers"][0]


@pytest.mark.breadth
def test_containers(cluster):
    host, docker, remote = cluster.first, cluster.docker(), cluster.docker(cluster.hosts[1])
    docker.cli("run", "-d", "--rm", "-v", "/data", *V1.run_args("brief"))
    docker.cli("exec", "brief", "sh", "-c", "echo row >/data/file")
    for client in [remote, docker] * 3:
        eventually("the container", partial(client.column, "Names", "ps"), ["brief"])
        client.cli("restart", "brief")
        assert client.output("exec", "brief", "cat", "/data/file") == "row"
    docker.cli("stop", "brief")
    eventually("its removal", partial(docker.column, "Names", "ps", "-a"), [])

    docker.cli("run", "-d", "--restart=always", "-m", "100m", *V1.run_args("sized"))
    docker.cli("update", "-m", "200m", "sized")
    host.cli("update", "sized", "-e", "OTHER=1")
    docker.cli("restart", "sized")
    (task,) = host.json("inspect", "sized")[0]["spec"]["groups"][0]["tasks"]
    assert (task["limits"]["memory-bytes"], task["env"]["OTHER"]) == (200 << 20, "1")


@pytest.mark.breadth
def test_updated_container_restarts_after_a_native_change(cluster):
    docker = cluster.docker()
    docker.cli("run", "-d", "--restart=always", "-m", "100m", *V1.run_args("again"))
    docker.cli("update", "-m", "200m", "again")
    cluster.first.cli("rollout", "pause", "again")
    cluster.first.cli("kill", "--signal=KILL", "again.1")
    state = partial(docker.output, "inspect", "-f", "{{.State.Status}} {{.RestartCount}}", "again")
    eventually("its restart", state, "running 1")


@pytest.mark.breadth
def test_stopped_workloads(cluster):
    host, kubectl = cluster.first, cluster.kubectl()
    daemons = {**deployment("daemons"), "kind": "DaemonSet"}
    del daemons["spec"]["replicas"]
    reader = deployment("reader")
    main_container(reader).update(env=[], envFrom=[{"configMapRef": {"name": "mode"}}])
    kubectl.apply(daemons, values("ConfigMap", "mode", {"MODE": "stale"}), reader)
    expect_running(cluster, "daemons", [V1] * 3)
    host.cli("stop", "daemons", "reader")
    kubectl.apply(values("ConfigMap", "mode", {"MODE": V1.mode}))
    kubectl("label", "deployment/reader", "team=shop")
    assert host.json("inspect", "reader")[0]["state"] == "stopped"

    kubectl("rollout", "restart", "daemonset/daemons")
    host.cli("start", "reader")
    expect_running(cluster, "daemons", [V1] * 3)
    expect_running(cluster, "reader", [V1])


@pytest.mark.breadth
def test_held_and_waiting_updates(cluster):
    host, kubectl = cluster.first, cluster.kubectl()
    kubectl.apply(deployment("web", V1, 2), manifest("Pod", "solo", spec=pod_spec("solo", V1)))
    expect_running(cluster, "web", [V1] * 2)
    assert host.cli("scale", "solo=2", check=False).returncode != 0
    host.cli("update", "-d", "web", "--canary=1", "-e", "MODE=canary")
    kubectl.apply(deployment("web", V2, 2))
    expect_running(cluster, "web", [V2] * 2)

    waiting = deployment("web", V3, 2)
    main_container(waiting)["envFrom"] = [{"configMapRef": {"name": "later"}}]
    kubectl.apply(waiting)
    before = processes(cluster, "web")
    kubectl("scale", "deployment/web", "--replicas=1")
    expect_running(cluster, "web", [V2])
    assert processes(cluster, "web")[0] in before
    kubectl.apply(values("ConfigMap", "later", {"OTHER": "1"}))
    expect_running(cluster, "web", [V3])


def test_labels_cannot_forge_an_owner(cluster):
    host, docker, kubectl = cluster.first, cluster.docker(), cluster.kubectl()
    docker.cli("run", "-d", *V1.run_args("victim"))
    labels = host.json("inspect", "victim")[0]["labels"]
    flags = [f"--label={name}={value}" for name, value in labels.items()]
    host.cli("run", "-d", "--replicas=1", *flags, *V2.run_args("copy"))
    host.cli("update", "-d", "copy", "--image", V3.image, *flags)
    assert docker.output("inspect", "-f", "{{.Config.Image}}", "victim") == V1.image
    host.cli("rm", "-f", "copy")
    assert docker.column("Names", "ps") == ["victim"]

    kubectl.apply(deployment("web"))
    spec = kubectl.get("deployment", "web")["spec"]
    forged = json.dumps({**spec, "minReadySeconds": 9})
    host.cli("update", "-d", "web", f"--label=starling.kubernetes.spec={forged}")
    assert kubectl.get("deployment", "web")["spec"] == spec
