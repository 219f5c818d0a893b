"""Swarm commands: nodes, services, secrets, configs and stacks."""

import json
from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect
from ..volumes.steps import eventually
from .client import Client
from .steps import BUSYBOX, clients, daemon, fetch, web_server

pytestmark = pytest.mark.breadth

# The CLI would otherwise ask Docker Hub for the image's digest.
CREATE = ["service", "create", "--no-resolve-image"]


def task_nodes(client: Client, service: str) -> list[str]:
    tasks = client.rows("service", "ps", "--filter", "desired-state=running", service)
    return sorted(it["Node"] for it in tasks if it["CurrentState"].startswith("Running"))


def test_nodes(cluster: Cluster) -> None:
    names = [host.name for host in cluster.hosts]
    for host, client in zip(cluster.hosts, clients(cluster), strict=True):
        rows = sorted(
            (it["Hostname"], it["Status"], it["Self"]) for it in client.rows("node", "ls")
        )
        expect("nodes", rows, [(name, "Ready", name == host.name) for name in names])

    first, second, _ = clients(cluster)
    first.cli("node", "update", "--label-add", "disk=ssd", "n3")
    eventually("the label", lambda: second.inspect("node", "n3")["Spec"]["Labels"], {"disk": "ssd"})
    constraint = ["--constraint", "node.labels.disk==ssd"]
    second.cli(*CREATE, "-d", "--name", "fast", *constraint, BUSYBOX, *daemon())
    second.cli(*CREATE, "-d", "--name", "each", "--mode", "global", BUSYBOX, *daemon())
    eventually("the constrained task", partial(task_nodes, first, "fast"), ["n3"])
    eventually("the global tasks", partial(task_nodes, first, "each"), names)
    first.cli("node", "update", "--availability", "drain", "n2")
    eventually("the tasks after a drain", partial(task_nodes, first, "each"), ["n1", "n3"])
    expect("availability", first.inspect("node", "n2")["Spec"]["Availability"], "drain")
    first.cli("node", "update", "--availability", "active", "n2")
    eventually("the tasks after the drain", partial(task_nodes, first, "each"), names)


def test_services(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    options = ["--name", "web", "--replicas", "2", "-p", "8082:80", "-e", "WORD=old"]
    options += ["--update-monitor", "1s", "--update-parallelism", "0"]
    # Without -d the CLI polls the tasks until they have converged.
    first.cli(*CREATE, *options, BUSYBOX, *web_server("$WORD; echo $WORD"))

    def answers() -> set[str]:
        return {fetch(host.address, 8082) for host in cluster.hosts for _ in range(5)}

    eventually("the ingress port", answers, {"old"})
    eventually("two replicas", partial(second.column, "Replicas", "service", "ls"), ["2/2"])
    eventually("logs", partial(third.output, "service", "logs", "--raw", "web"), "old\nold")
    second.cli("service", "scale", "-d", "web=3")
    eventually("three replicas", partial(third.column, "Replicas", "service", "ls"), ["3/3"])

    stale = third.inspect("service", "web")
    third.cli("service", "update", "-d", "--no-resolve-image", "--env-add", "WORD=new", "web")
    eventually("the update", answers, {"new"})
    path = f"/services/web/update?version={stale['Version']['Index']}"
    status, _ = third.request("POST", path, json.dumps(stale["Spec"]))
    expect(f"status {status} of an update from an old version is an error", status >= 400, True)
    first.cli("service", "rollback", "-d", "web")
    eventually("the rollback", answers, {"old"})
    second.cli("service", "rm", "web")
    eventually("the removal", partial(first.rows, "service", "ls"), [])


def test_secrets_and_configs(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    first.cli("secret", "create", "--label", "a=b", "token", "-", stdin="hunter2 ")
    first.cli("config", "create", "motd", "-", stdin="welcome")
    eventually("the secret", partial(second.column, "Name", "secret", "ls"), ["token"])
    eventually("the config", partial(second.column, "Name", "config", "ls"), ["motd"])
    spec = second.inspect("secret", "token")["Spec"]
    expect("labels and data", (spec["Labels"], spec.get("Data")), ({"a": "b"}, None))
    expect("config data", second.inspect("config", "motd")["Spec"]["Data"], "d2VsY29tZQ==")
    again = second.cli("secret", "create", "token", "-", stdin="other", check=False)
    expect("a taken name", again.returncode, 1)

    files = ["--secret", "token", "--config", "source=motd,target=/etc/motd"]
    command = daemon("cat /run/secrets/token /etc/motd; echo")
    second.cli(*CREATE, "-d", "--name", "reader", *files, BUSYBOX, *command)
    log = partial(third.output, "service", "logs", "--raw", "reader")
    eventually("the files in the task", log, "hunter2 welcome")
    expect("removing a used secret", third.exit_code("secret", "rm", "token"), 1)
    third.cli("service", "rm", "reader")
    third.cli("secret", "rm", "token")
    third.cli("config", "rm", "motd")
    eventually("the removal", partial(first.rows, "secret", "ls"), [])


def test_stacks(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    relay = "until wget -qO /tmp/index.html back; do sleep 0.2; done; httpd -h /tmp"
    back = {
        "image": BUSYBOX,
        "command": daemon("cp /run/secrets/word /tmp/index.html; httpd -h /tmp"),
        "secrets": ["word"],
        "deploy": {"replicas": 2, "placement": {"constraints": ["node.hostname != n1"]}},
    }
    front = {
        "image": BUSYBOX,
        "command": daemon(relay),
        "ports": ["8083:80"],
        "deploy": {"placement": {"constraints": ["node.hostname == n1"]}},
    }
    stack = {"services": {"back": back, "front": front}, "secrets": {"word": {"file": "word"}}}
    directory = cluster.write("stack", {"stack.yaml": json.dumps(stack), "word": "stacked"})
    deploy = ["stack", "deploy", "-d", "--resolve-image=never", "-c", f"{directory}/stack.yaml"]
    first.cli(*deploy, "demo")
    eventually("the page", partial(fetch, cluster.hosts[2].address, 8083), "stacked")
    replicas = partial(second.column, "Replicas", "stack", "services", "demo")
    eventually("the replicas", replicas, ["1/1", "2/2"])
    eventually("stacks", partial(third.column, "Name", "stack", "ls"), ["demo"])
    expect("placement", task_nodes(second, "demo_front"), ["n1"])

    tasks = second.column("ID", "stack", "ps", "demo")
    second.cli(*deploy, "demo")
    expect("tasks after a second deploy", second.column("ID", "stack", "ps", "demo"), tasks)
    third.cli("stack", "rm", "demo")
    for kind in ("service", "secret", "network"):
        left = partial(first.rows, kind, "ls", "--filter", "label=com.docker.stack.namespace")
        eventually(f"no {kind} of the stack", left, [])


def test_jobs(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    mode = ["--mode", "replicated-job", "--replicas", "3", "--max-concurrent", "2"]
    client.cli("service", "create", "-q", "--name", "batch", *mode, BUSYBOX, "echo", "done")
    expect("output", client.output("service", "logs", "--raw", "batch").split(), ["done"] * 3)
    states = [it.split()[0] for it in client.column("CurrentState", "service", "ps", "batch")]
    expect("tasks", states, ["Complete"] * 3)
    client.cli("service", "rm", "batch")
    expect("services", client.rows("service", "ls"), [])
