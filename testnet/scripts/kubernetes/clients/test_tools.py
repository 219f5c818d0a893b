"""Interactive and monitoring clients. Their pods run on another node than the one they call."""

import json
import re
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from ...common import Failure, run, wait_until
from ...common.venv import venv_python
from ...frameworks.wire import request
from ...network.lab import background
from ..install import install_k9s, install_python_client
from ..kubectl import (
    HOSTNAME,
    IDLE,
    READY,
    SERVE,
    TIMEOUT,
    eventually,
    manifest,
    pod,
    template,
    workload,
)

pytestmark = pytest.mark.breadth

GREETING = "listening-now"


@pytest.fixture
def web(target):
    """The name of a Deployment's only pod."""
    script = f"echo {GREETING}; {SERVE}"
    pods = template("web", script, READY, nodeSelector={HOSTNAME: "n2"})
    target.kubectl.apply(workload("Deployment", pods))
    return target.kubectl.ready_pods("web", 1)[0]["metadata"]["name"]


def wait_for_text(read, pattern):
    def search():
        text = read()
        if match := re.search(pattern, text):
            return match[0]
        raise Failure(f"the output is:\n{text}")

    return wait_until(pattern, search, TIMEOUT)


@contextmanager
def forwarded(target, resource, port):
    """Yield a function that gets a path through `kubectl port-forward`."""
    log = target.scratch / "port-forward.log"
    with background(*target.kubectl.argv("port-forward", resource, f":{port}"), log=log):
        yield partial(request, wait_for_text(log.read_text, r"127\.0\.0\.1:\d+"), "GET")


def test_streams(target, web):
    kubectl, log = target.kubectl, target.scratch / "attach.log"
    ports = [{"port": 80, "targetPort": 8080}]
    script = "trap exit TERM; seq 200000 >/tmp/large; httpd -p 127.0.0.1:81 -h /tmp; "
    script += "while read line; do echo got-$line; done"
    kubectl.apply(
        manifest("Service", "web", spec={"selector": {"app": "web"}, "ports": ports}),
        pod("reader", script, {"stdin": True}, nodeName="n2"),
    )
    with forwarded(target, "service/web", 80) as get:
        assert [get("/").text for _ in range(3)] == [f"{web}\n"] * 3
    kubectl.ready_pods("reader", 1)
    # The container's input stays open between clients.
    for word in ("one", "two"):
        with background(*kubectl.argv("attach", "-i", "reader"), log=log) as attached:
            print(word, file=attached.stdin, flush=True)
            wait_for_text(log.read_text, f"got-{word}")
    assert kubectl("logs", "reader").split() == ["got-one", "got-two"]
    with forwarded(target, "pod/reader", 81) as get:
        assert list(map(int, get("/large").text.split())) == list(range(1, 200001))


def test_usage_and_events(target, web):
    kubectl = target.client("admin")
    kubectl.apply(pod("huge", IDLE, {"resources": {"requests": {"cpu": "100"}}}))

    def events(name):
        items = kubectl.get("events", f"--field-selector=involvedObject.name={name}")["items"]
        return {(event["type"], event["reason"]) for event in items}

    def top(*args):
        return sorted(re.findall(r"(\S+) +\d+m .*\dMi", kubectl("top", *args)))

    assert {("Normal", "Scheduled"), ("Normal", "Started")} <= events(web)
    eventually("the pending pod", partial(events, "huge"), {("Warning", "FailedScheduling")})
    assert "FailedScheduling" in kubectl("describe", "pod/huge")
    assert "FailedScheduling" in kubectl("events", "--for=pod/huge")
    eventually("usage of pods", partial(top, "pods"), [web])
    assert top("pod", web, "--containers") == ["main"]
    eventually("usage of nodes", partial(top, "nodes"), ["n1", "n2", "n3"])
    usage = kubectl.get("pods.metrics.k8s.io", web)["containers"][0]["usage"]
    assert not usage["memory"].startswith("0")


def test_k9s(target, web):
    kubectl, home = target.kubectl, target.scratch
    (home / "config.yaml").write_text("k9s: {skipLatestRevCheck: true}\n")
    env = {"HOME": str(home), "K9S_CONFIG_DIR": str(home), "K9S_LOGS_DIR": str(home)}

    def tmux(*args, check=True):
        return run("tmux", "-u", "-S", home / "tmux", *args, env=env, check=check).stdout

    screen = partial(tmux, "capture-pane", "-p")
    k9s = [install_k9s(), f"--kubeconfig={kubectl.config}", "-n", kubectl.namespace, "--splashless"]
    tmux("new-session", "-d", "-x", "200", "-y", "40", *k9s, "--command=deployments")
    try:
        wait_for_text(screen, r"web +1/1")
        tmux("send-keys", "Enter")
        wait_for_text(screen, rf"{web} .*1/1 +Running")
        tmux("send-keys", "l")
        wait_for_text(screen, GREETING)
    finally:
        tmux("kill-session", check=False)
        print(run("tail", home / "k9s.log", check=False).stdout)


def test_python_client(target, web):
    kubectl, program = target.kubectl, Path(__file__).with_name("python_client.py")
    env = {"PYTHONPATH": str(install_python_client())}
    result = run(venv_python(), program, kubectl.config, kubectl.namespace, web, env=env)
    assert json.loads(result.stdout) == {
        "major": "1",
        "nodes": ["n1", "n2", "n3"],
        "pods": 1,
        "replica sets": 1,
        "has events": True,
        "watch": ["ADDED second", "DELETED first"],
        "exec": ["got text\n", 3],
    }


def test_prometheus(target):
    kubectl, host = target.kubectl, target.hosts[1]
    host.cli("image", "tag", host.load("prometheus"), "prometheus:2")

    def exporter(name):
        container = {"ports": [{"name": "metrics", "containerPort": 8080}]}
        return pod(name, f"mkdir /www; echo orders 1 >/www/metrics; {SERVE}", container)

    kubectl.apply(exporter("early"))
    target.client("deployer", host)("apply", "-f", Path(__file__).with_name("prometheus.yaml"))
    kubectl.ready_pods("prometheus", 1)
    with forwarded(target, "pod/prometheus", 9090) as get:

        def targets():
            active = get("/api/v1/targets").json()["data"]["activeTargets"]
            return {entry["labels"]["pod"]: entry["health"] for entry in active}

        try:
            eventually("the listed pod", targets, {"early": "up"})
            kubectl.apply(exporter("late"))
            kubectl("delete", "pod/early")
            eventually("the watched changes", targets, {"late": "up"})
        finally:
            print(kubectl("logs", "prometheus", "--tail=10"))
