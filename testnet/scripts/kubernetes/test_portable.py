"""The kubectl script. It passes against Starling's listener and against Kubernetes itself."""

import json
import subprocess
from functools import partial

import pytest

from ..common import expect, wait_until
from ..frameworks.wire import Json
from .kubectl import (
    IDLE,
    IMAGE,
    TIMEOUT,
    WEB,
    as_list,
    eventually,
    is_ready,
    manifest,
    pod,
    shell,
    template,
    workload,
)
from .target import Target

pytestmark = pytest.mark.breadth

MEMORY_LIMIT = "cat /sys/fs/cgroup/memory.max 2>&- || cat /sys/fs/cgroup/memory/*y.limit_in_bytes"


@pytest.fixture(
    scope="module", params=["subset", pytest.param("real", marks=pytest.mark.on_request("real"))]
)
def server(request):
    return request.param


def test_objects(target: Target) -> None:
    """Needs no node."""
    kubectl = target.kubectl
    expect(
        "major version", json.loads(kubectl("version", "-o", "json"))["serverVersion"]["major"], "1"
    )
    kubectl("create", "configmap", "first", "--from-literal=a=1")
    kubectl("create", "secret", "generic", "first", "--from-literal=a=1")
    expect("keys of the secret", list(kubectl.get("secret", "first")["data"]), ["a"])
    kubectl("create", "deployment", "none", f"--image={IMAGE}", "--replicas=0", "--port=80")
    expect("replicas", kubectl.get("deployment", "none")["spec"]["replicas"], 0)
    kubectl("expose", "deployment", "none")
    kubectl("create", "service", "clusterip", "other", "--tcp=80:8080")
    expect("services", [it["PORT(S)"] for it in kubectl.table("services")], ["80/TCP"] * 2)
    again = kubectl.run("create", "configmap", "first", check=False)
    expect("exit code of a second create", again.returncode, 1)

    kubectl.apply(manifest("ConfigMap", "second", data={"a": "1", "b": "2"}))
    created = kubectl.get("cm", "second")
    kubectl.apply(manifest("ConfigMap", "second", data={"a": "1", "b": "2"}))
    expect("object after the same apply", kubectl.get("cm", "second"), created)
    kubectl.apply(manifest("ConfigMap", "second", data={"b": "3"}))
    kubectl("patch", "cm", "second", "--type=merge", "-p", '{"data": {"c": "4"}}')
    kubectl(
        "patch", "cm", "second", "--type=json", "-p", '[{"op":"add","path":"/data/d","value":""}]'
    )
    changed = kubectl.get("cm", "second")
    expect("data", changed["data"], {"b": "3", "c": "4", "d": ""})
    expect("uid", changed["metadata"]["uid"], created["metadata"]["uid"])
    stale = kubectl.run("replace", "-f", "-", stdin=json.dumps(created), check=False)
    expect("replace of a stale version", "(Conflict)" in stale.stderr, True)

    kubectl("label", "cm", "first", "app=first", "tier=front")
    for selector, names in {
        "app=second": ["second"],
        "app,tier!=front": ["second"],
        "app in (first, second)": ["first", "second"],
        "app,!tier": ["second"],
    }.items():
        expect(f"objects with {selector}", kubectl.names("cm", "-l", selector), names)
    expect("by field", kubectl.names("cm", "--field-selector=metadata.name=first"), ["first"])

    kubectl("apply", "--dry-run=server", "-f", "-", stdin=as_list(manifest("ConfigMap", "dry")))
    typo = as_list(manifest("ConfigMap", "typo", date={}))
    refused = kubectl.run("apply", "-f", "-", stdin=typo, check=False)
    expect("an unknown field", (refused.returncode, '"date"' in refused.stderr), (1, True))
    kubectl("delete", "cm", "-l", "tier=front")
    expect("remaining objects", kubectl.names("cm", "-l", "app"), ["second"])
    expect(
        "a deleted object", "(NotFound)" in kubectl.run("get", "cm/first", check=False).stderr, True
    )


def test_web_example(target: Target) -> None:
    kubectl = target.kubectl
    kubectl("apply", "-f", WEB)
    kubectl.rollout("deployment/web")
    pods = kubectl.ready_pods("web", 2)
    name = pods[0]["metadata"]["name"]
    expect("running tasks", len(target.nodes()), 2)
    eventually("log", partial(kubectl, "logs", "deployment/web"), "hello\n")
    expect("deployments", [it["READY"] for it in kubectl.table("deploy")], ["2/2"])
    rows = [(it["READY"], it["STATUS"], it["RESTARTS"]) for it in kubectl.table("pods")]
    expect("pods", rows, [("1/1", "Running", "0")] * 2)
    expect("services", [it["PORT(S)"] for it in kubectl.table("svc")], ["80/TCP"])
    expect("`get all` lists the pod", name in kubectl("get", "all"), True)
    described = kubectl("describe", "-f", WEB) + kubectl("describe", "pod", name)
    for value in ("GREETING", "PASSWORD", IMAGE, pods[0]["status"]["podIP"]):
        expect(f"{value} is described", value in described, True)
    fetch = f"wget -qO- http://{pods[0]['status']['podIP']}:8080/"
    expect("page at the pod's address", kubectl.output("client", fetch), "hello\n")
    kubectl("delete", "pod", "client")

    if not target.real:
        script = "echo $PASSWORD; wget -qO- http://web/; cat; echo failed >&2; exit 3"
        result = kubectl.run("exec", "-i", name, "--", "sh", "-c", script, stdin="in", check=False)
        expect("exec", (result.stdout, result.returncode), ("example\nhello\nin", 3))
        expect("stderr of exec", "failed\n" in result.stderr, True)

    kubectl("apply", "-f", WEB)
    after = kubectl.ready_pods("web", 2)
    expect("pods after the same apply", _uids(after), _uids(pods))
    kubectl("delete", "-f", WEB)
    eventually("the pods to be deleted", partial(kubectl.listed, "pods"), [])


def test_rollout(target: Target) -> None:
    kubectl = target.kubectl

    def apply(version: str) -> None:
        container = {
            "env": [{"name": "VERSION", "value": version}],
            "readinessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 1},
        }
        kubectl.apply(workload("Deployment", template("app", f"echo $VERSION; {IDLE}", container)))

    def settle(replicas: int, version: str) -> list[Json]:
        kubectl.rollout("deployment/app")
        status = kubectl.get("deployment", "app")["status"]
        counts = [status.get(it) for it in ("updatedReplicas", "availableReplicas")]
        expect("updated and available replicas", counts, [replicas] * 2)
        pods = kubectl.ready_pods("app", replicas)
        eventually("logs", lambda: kubectl("logs", "-l", "app=app").split(), [version] * replicas)
        return pods

    apply("1")
    first = settle(1, "1")
    kubectl("scale", "deployment/app", "--replicas=2")
    expect("scaling keeps the first pod", _uids(first) < _uids(settle(2, "1")), True)
    apply("2")
    pods = settle(2, "2")
    kubectl("delete", "pod", pods[0]["metadata"]["name"])
    kept = _uids(kubectl.ready_pods("app", 2)) & _uids(pods)
    expect("pods that remain after one is deleted", kept, _uids(pods[1:]))
    kubectl("scale", "deployment/app", "--replicas=0")
    eventually("the pods to be deleted", partial(kubectl.listed, "pods"), [])
    eventually("the tasks to stop", target.tasks, [])
    kubectl("scale", "deployment/app", "--replicas=1")
    settle(1, "2")


def test_jobs(target: Target) -> None:
    kubectl = target.kubectl
    good = template("good", "echo done", restartPolicy="Never")
    bad = template("bad", "exit 7", restartPolicy="Never")
    kubectl.apply(
        workload("Job", good, completions=3, parallelism=2), workload("Job", bad, backoffLimit=0)
    )
    kubectl.wait("condition=Complete", "job/good")
    kubectl.wait("condition=Failed", "job/bad")
    expect("succeeded", kubectl.get("job", "good")["status"]["succeeded"], 3)
    expect("logs", kubectl("logs", "-l", "job-name=good"), "done\n" * 3)
    expect("log of the job", kubectl("logs", "job/good"), "done\n")
    rows = {it["NAME"]: it["COMPLETIONS"] for it in kubectl.table("jobs")}
    expect("completions", rows, {"good": "3/3", "bad": "0/1"})
    failed = [it["status"] for it in kubectl.get("pods", "-l", "job-name=bad")["items"]]
    ends = [(it["phase"], _exit_code(it["containerStatuses"][0])) for it in failed]
    expect("failed pods", ends, [("Failed", 7)])
    expect("the job is described", IMAGE in kubectl("describe", "job", "good"), True)
    kubectl("delete", "job", "good", "bad")
    eventually("the pods to be deleted", partial(kubectl.listed, "pods"), [])


def test_environment(target: Target) -> None:
    kubectl = target.kubectl
    kubectl.apply(
        manifest("ConfigMap", "settings", data={"A": "a", "B": "b", "EMPTY": ""}),
        manifest("Secret", "keys", stringData={"KEY": "k"}),
    )
    fields = {"NAME": "metadata.name", "SPACE": "metadata.namespace", "IP": "status.podIP"}
    container = {
        "envFrom": [
            {"configMapRef": {"name": "settings"}},
            {"secretRef": {"name": "keys"}, "prefix": "S_"},
            {"configMapRef": {"name": "absent", "optional": True}},
        ],
        "env": [
            {"name": "B", "value": "over-$(A)"},
            {"name": "C", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "KEY"}}},
            *({"name": k, "valueFrom": {"fieldRef": {"fieldPath": v}}} for k, v in fields.items()),
        ],
        "volumeMounts": [
            {"name": "settings", "mountPath": "/etc/settings"},
            {"name": "keys", "mountPath": "/etc/keys"},
        ],
        "resources": {"limits": {"cpu": "500m", "memory": "48Mi"}},
        "securityContext": {"runAsUser": 1000},
        "workingDir": "/tmp",
    }
    volumes = [
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "keys", "secret": {"secretName": "keys", "items": [{"key": "KEY", "path": "k"}]}},
    ]
    script = f"""echo $A $B ${{EMPTY-unset}} $S_KEY $C $NAME $SPACE $IP
        cat /etc/settings/A /etc/settings/EMPTY /etc/keys/k; echo
        hostname; id -u; pwd; {MEMORY_LIMIT}
        ip -o -4 address show eth0 | awk '{{ print $4 }}'
    """
    words = kubectl.output("show", script, container, volumes=volumes).split()
    address = words.pop().partition("/")[0]
    variables = ["a", "over-a", "k", "k", "show", kubectl.namespace, address]
    expect("output", words, [*variables, "ak", "show", "1000", "/tmp", str(48 << 20)])


def test_init_containers(target: Target) -> None:
    kubectl = target.kubectl
    mount = {"volumeMounts": [{"name": "work", "mountPath": "/work"}]}
    steps = [
        shell("one", "sleep 1; echo 1 >>/work/order; echo first", **mount),
        shell("two", "echo 2 >>/work/order", **mount),
    ]
    kubectl.apply(pod("blocked", "echo started", initContainers=[shell("fail", "exit 5")]))
    volumes = [{"name": "work", "emptyDir": {}}]
    order = kubectl.output("steps", "cat /work/order", mount, initContainers=steps, volumes=volumes)
    expect("order", order, "1\n2\n")
    expect("log of an init container", kubectl("logs", "steps", "-c", "one"), "first\n")
    kubectl.wait_for_phase("blocked", "Failed")
    status = kubectl.get("pod", "blocked")["status"]
    expect("exit code of the init container", _exit_code(status["initContainerStatuses"][0]), 5)
    expect(
        "state of the main container", list(status["containerStatuses"][0]["state"]), ["waiting"]
    )


def test_probes(target: Target) -> None:
    kubectl = target.kubectl
    failing = {"exec": {"command": ["false"]}, "periodSeconds": 1, "failureThreshold": 1}
    kubectl.apply(
        pod("unready", IDLE, {"readinessProbe": failing}, restartPolicy="Always"),
        pod("dead", IDLE, {"livenessProbe": failing}, restartPolicy="Always"),
    )

    def restarts(name: str) -> int:
        statuses = kubectl.read("pods", f"/{name}")["status"].get("containerStatuses", [])
        return sum(it["restartCount"] for it in statuses)

    kubectl.wait_for_phase("unready", "Running")
    wait_until("a restart after a failed probe", partial(restarts, "dead"), TIMEOUT)
    expect("ready with a failing probe", is_ready(kubectl.get("pod", "unready")), False)
    expect("restarts for a readiness probe", restarts("unready"), 0)


def test_logs(target: Target) -> None:
    kubectl = target.kubectl
    talker = pod("talker", "echo one; sleep 3; echo two >&2; sleep 0.2; echo three")
    talker["spec"]["containers"].append(shell("other", f"echo other; {IDLE}"))
    kubectl.apply(talker)
    eventually("the first line", lambda: kubectl("logs", "talker", "-c", "main")[:4], "one\n")
    expect("followed log", kubectl("logs", "-f", "talker", "-c", "main"), "one\ntwo\nthree\n")
    expect("tail", kubectl("logs", "talker", "-c", "main", "--tail=1"), "three\n")
    expect("log of the second container", kubectl("logs", "talker", "-c", "other"), "other\n")


def test_graceful_deletion(target: Target) -> None:
    kubectl = target.kubectl
    kubectl.apply(pod("slow", "trap 'sleep 1; echo bye; exit' TERM; echo up; sleep 1d & wait"))
    kubectl.wait("condition=Ready", "pod/slow")
    with subprocess.Popen(kubectl.argv("logs", "-f", "slow"), stdout=subprocess.PIPE) as follower:
        try:
            assert follower.stdout
            expect("first line", follower.stdout.readline(), b"up\n")
            kubectl("delete", "pod", "slow")
            expect("tasks after the deletion", target.tasks(), [])
            expect("last line", follower.communicate(timeout=TIMEOUT)[0], b"bye\n")
        finally:
            follower.kill()


def _uids(pods: list[Json]) -> set[str]:
    return {it["metadata"]["uid"] for it in pods}


def _exit_code(container: Json) -> object:
    return container["state"].get("terminated", {}).get("exitCode")
