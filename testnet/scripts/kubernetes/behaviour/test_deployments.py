"""Deployments and Jobs on one node."""

import time
from functools import partial

import pytest

from ...common import wait_until
from ..kubectl import IDLE, IMAGE, eventually, mounts, template, workload

pytestmark = pytest.mark.breadth


@pytest.fixture
def node_count():
    return 1


def test_revisions(target):
    kubectl = target.kubectl

    def apply(version, **container):
        container |= {"env": [{"name": "VERSION", "value": version}], **mounts("cache")}
        pods = template("web", IDLE, container, volumes=[{"name": "cache", "emptyDir": {}}])
        # By default an update observes each new pod for 5 s.
        kubectl.apply(workload("Deployment", pods, replicas=2, minReadySeconds=1))

    def expect_revision(version, revision, history):
        kubectl.rollout("deployment/web")
        pods = [pod["metadata"] for pod in kubectl.ready_pods("web", 2)]
        sets = {
            int(item["metadata"]["annotations"]["deployment.kubernetes.io/revision"]): item
            for item in kubectl.get("replicasets", "-l", "app=web")["items"]
        }
        replicas = {number: item["spec"]["replicas"] for number, item in sets.items()}
        assert replicas == dict.fromkeys(history, 0) | {revision: 2}
        for pod in pods:
            assert kubectl.sh(pod["name"], "echo $VERSION") == version
            (owner,) = pod["ownerReferences"]
            assert (owner["kind"], owner["uid"]) == (
                "ReplicaSet",
                sets[revision]["metadata"]["uid"],
            )
        listed = kubectl("rollout", "history", "deployment/web").split()
        assert [int(word) for word in listed if word.isdigit()] == [*history, revision]
        return pods[0]["name"]

    apply("one")
    name = expect_revision("one", 1, [])
    kubectl.sh(name, "touch /tmp/pid /cache/damaged")
    kubectl("delete", "pod", name)
    for pod in kubectl.ready_pods("web", 2):
        assert kubectl.sh(pod["metadata"]["name"], "find /tmp /cache -type f") == ""
    apply("two")
    expect_revision("two", 2, [1])
    kubectl("rollout", "undo", "deployment/web")
    name = expect_revision("one", 3, [2])

    apply("three", envFrom=[{"secretRef": {"name": "later"}}])
    assert kubectl.run(
        "rollout", "status", "deployment/web", "--timeout=2s", check=False
    ).returncode
    assert kubectl.get("pod", name)["spec"]["containers"][0]["env"][0]["value"] == "one"
    assert kubectl.sh(name, "echo $VERSION") == "one"
    kubectl("create", "secret", "generic", "later", "--from-literal=A=1")
    expect_revision("three", 4, [2, 3])

    volumes = [{"name": "absent", "persistentVolumeClaim": {"claimName": "absent"}}]
    spec = {"volumes": volumes, "containers": [{"name": "main", **mounts("absent")}]}
    kubectl.patch("deployment/web", {"spec": {"template": {"spec": spec}}})
    kubectl("scale", "deployment/web", "--replicas=0")
    eventually("scaling while a claim is missing", target.nodes, [])


def test_job_limits(target):
    kubectl = target.kubectl

    def job(name, script, **spec):
        pods = template(name, script, restartPolicy="Never", terminationGracePeriodSeconds=1)
        return workload("Job", pods, **spec)

    kubectl.apply(
        # No single pod reaches the deadline.
        job("slow", "sleep 2", completions=30, activeDeadlineSeconds=4),
        job("brief", "true", ttlSecondsAfterFinished=4),
        workload("Deployment", template("twin", IDLE)),
    )
    started = time.monotonic()
    kubectl.wait("condition=Complete", "job/brief")
    kubectl.wait("condition=Failed", "job/slow")
    assert time.monotonic() - started < 15
    conditions = kubectl.get("job/slow")["status"]["conditions"]
    assert {condition["reason"] for condition in conditions} == {"DeadlineExceeded"}

    schedule = "--schedule=0 0 1 7 *"
    kubectl("create", "cronjob", "yearly", f"--image={IMAGE}", schedule, "--", "echo", "ran")
    kubectl("create", "job", "twin", "--from=cronjob/yearly")
    kubectl.wait("condition=Complete", "job/twin")
    assert kubectl.get("job/twin")["spec"]["completions"] == 1
    assert kubectl("logs", "job/twin") == "ran\n"
    kubectl("delete", "job/twin")
    assert wait_until("the Deployment", partial(kubectl.sh, "deployment/twin", "echo up")) == "up"
    eventually("the expired Job", partial(kubectl.names, "jobs,pods", "-l", "app=brief"), [])
    eventually("only the Deployment to run", target.nodes, ["n1"])
