"""Each container of a pod has its own state, probes and hooks."""

from base64 import b64encode
from functools import partial

import pytest

from ...common import wait_until
from ...network.lab import background
from ...store.steps import agent_down
from ..kubectl import (
    IDLE,
    READY,
    SERVE,
    eventually,
    exec_probe,
    is_ready,
    manifest,
    mounts,
    pod,
    probe,
    shell,
    stays,
    template,
    workload,
)
from .tools import TOOLS, tools_archive

pytestmark = pytest.mark.breadth

WORK = [{"name": "work", "emptyDir": {}}]
ETCD = (
    "exec etcd --data-dir=/tmp/etcd --auto-tls --advertise-client-urls=http://127.0.0.1:2379"
    " --listen-client-urls=http://0.0.0.0:2379,https://0.0.0.0:2443"
    " --listen-peer-urls=http://127.0.0.1:2380"
)


@pytest.fixture
def node_count():
    return 1


def until(file):
    return f"trap exit TERM; until [ -e {file} ]; do sleep 0.1; done"


def states(kubectl, name):
    """Return the state and the restart count of each container."""
    statuses = kubectl.containers(name).values()
    return {status["name"]: (*status["state"], status["restartCount"]) for status in statuses}


def test_probe_kinds(target):
    kubectl = target.kubectl
    target.hosts[0].cli("image", "load", "-i", tools_archive())
    login = [{"name": "Authorization", "value": f"Basic {b64encode(b'ada:word').decode()}"}]
    passing = {
        "exec": exec_probe("test ! -e /tmp/unready"),
        "tcp": probe(tcpSocket={"port": 8080}),
        "headers": probe(httpGet={"port": 8080, "httpHeaders": login}),
        "https": probe(httpGet={"port": 2443, "path": "/version", "scheme": "HTTPS"}),
        "grpc": probe(grpc={"port": 2379}),
    }
    failing = {
        "closed-port": probe(tcpSocket={"port": 9}),
        "no-headers": probe(httpGet={"port": 8080}),
        "https-404": probe(httpGet={"port": 2443, "path": "/absent", "scheme": "HTTPS"}),
        "grpc-unknown": probe(grpc={"port": 2379, "service": "absent"}),
    }
    server = f"echo /:ada:word >/etc/httpd.conf; httpd -p 8080 -h /tmp; : >/tmp/index.html; {ETCD}"
    for name, probes in {"passing": passing, "failing": failing}.items():
        main = shell("main", server, image=TOOLS, readinessProbe=passing["grpc"])
        others = [shell(kind, IDLE, readinessProbe=check) for kind, check in probes.items()]
        kubectl.apply(manifest("Pod", name, spec={"containers": [main, *others]}))

    def unready(name):
        return {kind for kind, status in kubectl.containers(name).items() if not status["ready"]}

    kubectl.wait_for_phase("passing", "Running")
    eventually("all probes to pass", partial(unready, "passing"), set())
    kubectl.wait("condition=Ready", "pod/passing")
    eventually("the second server", partial(unready, "failing"), set(failing))
    kubectl.sh("passing", "touch /tmp/unready", "exec")
    stays("the failing probes", partial(unready, "failing"), set(failing))
    eventually("one probe to fail", partial(unready, "passing"), {"exec"})
    assert not is_ready(kubectl.get("pod/passing"))
    assert set(states(kubectl, "passing").values()) == {("running", 0)}


def test_separate_restarts(target):
    kubectl, work = target.kubectl, mounts("work")
    main = shell("main", f"echo main >>/work/starts; {until('/tmp/crash')}; exit 3", **work)
    second = shell("second", f"echo second >>/work/starts; {SERVE}", **work, **READY)
    second["livenessProbe"] = exec_probe("test ! -e /tmp/dead")
    setup = shell("setup", "echo setup >>/work/starts", **work)
    spec = {"initContainers": [setup], "containers": [main, second], "volumes": WORK}
    kubectl.apply(manifest("Pod", "pair", spec=spec))
    (before,) = kubectl.ready_pods("pair", 1)

    def expect_restarts(main, second):
        running = {"main": ("running", main), "second": ("running", second)}
        eventually(
            "states", partial(states, kubectl, "pair"), running | {"setup": ("terminated", 0)}
        )
        starts = ["main"] * (main + 1) + ["second"] * (second + 1) + ["setup"]
        eventually("starts", lambda: kubectl.sh("pair", "sort /work/starts").split(), starts)
        eventually("the page", partial(kubectl.sh, "pair", "wget -qO- 127.0.0.1:8080"), "pair")

    def touch(container, file):
        # The container may end before the command does.
        kubectl.run("exec", "pair", "-c", container, "--", "touch", file, check=False)

    # A container that kept its root file system would restart for ever.
    touch("main", "/tmp/crash")
    expect_restarts(1, 0)
    assert kubectl.containers("pair")["main"]["lastState"]["terminated"]["exitCode"] == 3
    (host,) = target.hosts
    with agent_down(host):
        pass
    expect_restarts(1, 0)
    touch("second", "/tmp/dead")
    expect_restarts(1, 1)
    (after,) = kubectl.ready_pods("pair", 1)
    for field in ("uid", "creationTimestamp"):
        assert after["metadata"][field] == before["metadata"][field]
    assert after["status"]["podIP"] == before["status"]["podIP"]

    host.power_off()
    host.boot()
    eventually("the page", partial(kubectl.sh, "pair", "wget -qO- 127.0.0.1:8080"), "pair")
    kubectl.ready_pods("pair", 1)
    assert len(host.processes("httpd -f -p 8080 -h /www")) == 1


def test_completion(target):
    kubectl, work = target.kubectl, mounts("work")
    proxy = shell("proxy", f"sleep 1; {SERVE}", restartPolicy="Always")
    proxy["startupProbe"] = probe(tcpSocket={"port": 8080}, failureThreshold=60)
    fetch = shell("fetch", "wget -qO /work/page 127.0.0.1:8080", **work)
    pods = template("steps", "cp /work/page /work/result", work, restartPolicy="Never")
    pods["spec"] |= {"initContainers": [proxy, fetch], "volumes": WORK}
    pods["spec"]["containers"].append(shell("late", until("/work/done"), **work))
    mixed = pod("mixed", "true")
    mixed["spec"]["containers"].append(shell("late", "sleep 1; exit 4"))
    kubectl.apply(workload("Job", pods, backoffLimit=0), mixed)

    (name,) = wait_until("the pod", partial(kubectl.names, "pods", "-l", "app=steps"))
    running, ended = ("running", 0), ("terminated", 0)
    expected = {"proxy": running, "fetch": ended, "main": ended, "late": running}
    eventually("the first container to end", partial(states, kubectl, name), expected)
    assert kubectl.get("pod", name)["status"]["phase"] == "Running"
    assert not kubectl.get("job/steps")["status"].get("succeeded")
    assert kubectl.sh(name, "cat /work/result", "late") == name
    kubectl.run("exec", name, "-c", "late", "--", "touch", "/work/done", check=False)
    kubectl.wait("condition=Complete", "job/steps")
    eventually(
        "the sidecar to stop", partial(states, kubectl, name), dict.fromkeys(expected, ended)
    )

    kubectl.wait_for_phase("mixed", "Failed")
    statuses = kubectl.containers("mixed").items()
    codes = {name: status["state"]["terminated"]["exitCode"] for name, status in statuses}
    assert codes == {"main": 0, "late": 4}


def test_lifecycle_hooks(target):
    kubectl, log = target.kubectl, target.scratch / "log"

    def hooks(**scripts):
        commands = {
            name: {"exec": {"command": ["sh", "-ec", text]}} for name, text in scripts.items()
        }
        return {"lifecycle": commands}

    both = hooks(
        postStart="sleep 1; echo start >/tmp/hooks", preStop="sleep 1; echo stop >>/tmp/hooks"
    )
    kubectl.apply(
        pod("hooked", "trap 'cat /tmp/hooks; exit' TERM; echo up; sleep 1d & wait", both),
        pod("broken", "trap 'exit 1' TERM; sleep 1d & wait", hooks(postStart="sleep 1; false")),
        pod("stuck", IDLE, hooks(preStop="sleep 1d"), terminationGracePeriodSeconds=1),
    )
    kubectl.wait("condition=Ready", "pod/hooked", "pod/stuck")
    assert kubectl.sh("hooked", "cat /tmp/hooks") == "start"
    with background(*kubectl.argv("logs", "-f", "hooked"), log=log):
        eventually("the log", log.read_text, "up\n")
        kubectl("delete", "pod/hooked", "pod/stuck", "--wait=false")
        eventually("preStop, and then the signal", log.read_text, "up\nstart\nstop\n")
    kubectl.wait_for_phase("broken", "Failed")
    eventually("the grace period to end the hook", target.nodes, [])


def test_variable_references(target):
    kubectl = target.kubectl
    env = [
        {"name": "WORD", "valueFrom": {"secretKeyRef": {"name": "login", "key": "word"}}},
        {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "URL", "value": "$(WORD)@$(IP)/$(LATER)"},
        {"name": "LATER", "value": "late"},
    ]
    args = ["sh", "$(URL)", "$(WORD)", "$$(WORD)", "$(ABSENT)"]
    kubectl.apply(
        manifest("Secret", "login", stringData={"word": "hidden$(IP)"}),
        pod("show", f'echo "$URL" "$@"; {IDLE}', {"env": env, "args": args}),
    )
    (shown,) = kubectl.ready_pods("show", 1)
    url = f"hidden$(IP)@{shown['status']['podIP']}/$(LATER)"
    expected = [url, url, "hidden$(IP)", "$(WORD)", "$(ABSENT)"]
    eventually("the output", lambda: kubectl("logs", "show").split(), expected)
    job = target.hosts[0].json("inspect", f"{kubectl.namespace}/show")
    assert "hidden$" not in str([shown, job])
