"""The identity and the order of a StatefulSet's pods."""

from functools import partial

import pytest

from ..kubectl import (
    IDLE,
    IMAGE,
    claim,
    eventually,
    exec_probe,
    manifest,
    mounts,
    stays,
    template,
    workload,
)

pytestmark = pytest.mark.breadth

# Records when it starts and ends its shutdown. All hosts have the same uptime.
SERVER = """
now() { cut -d' ' -f1 /proc/uptime; }
trap '{ now; sleep 0.5; now; } >/data/stopped; exit' TERM
hostname >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait
"""
NAMES = ["db-0", "db-1", "db-2"]


def headless(name, **spec):
    spec |= {"clusterIP": "None", "selector": {"app": "db"}, "ports": [{"port": 8080}]}
    return manifest("Service", name, spec=spec)


def test_ordered_pods(target):
    kubectl = target.kubectl
    container = mounts("data") | {
        "env": [{"name": "VERSION", "value": "1"}],
        "readinessProbe": exec_probe("test -e /data/ready-$VERSION"),
    }
    spec = {"replicas": 3, "serviceName": "peers", "volumeClaimTemplates": [claim("data")]}
    kubectl.apply(
        headless("peers"), workload("StatefulSet", template("db", SERVER, container), **spec)
    )

    def versions():
        pods = kubectl.read("pods")["items"]
        return "".join(pod["spec"]["containers"][0]["env"][0]["value"] for pod in pods)

    def release(name, expected):
        """The StatefulSet must wait for this pod with these versions. Then make the pod ready."""
        version = expected[NAMES.index(name)]
        eventually(f"{name} to start", partial(kubectl.sh, name, "echo $VERSION"), version)
        stays(f"versions while {name} is not ready", versions, expected, seconds=0.8)
        kubectl.sh(name, "hostname >/data/ready-$VERSION")

    def partition(ordinal):
        strategy = {"rollingUpdate": {"partition": ordinal}}
        kubectl.patch("statefulset/db", {"spec": {"updateStrategy": strategy}})

    def expect_identities():
        kubectl.ready_pods("db", 3)
        assert [kubectl.sh(name, "cat /data/ready-1") for name in NAMES] == NAMES
        domain = f"peers.{kubectl.namespace}.svc.cluster.local"
        hosts = ["db-0.peers", f"db-1.{domain}", "`hostname -f`"]
        fetch = "; ".join(f"timeout 3 wget -qO- http://{host}:8080/" for host in hosts)
        eventually("the pods' names", lambda: kubectl.sh("db-2", fetch).split(), NAMES)
        assert kubectl.sh("db-2", "hostname -f") == f"db-2.{domain}"

    for count, name in enumerate(NAMES, 1):
        release(name, "1" * count)
    expect_identities()
    claims = kubectl.uids("pvc")
    assert sorted(claims) == [f"data-{name}" for name in NAMES]
    assert kubectl.names("pods", "-l", "statefulset.kubernetes.io/pod-name=db-1") == ["db-1"]

    partition(1)
    kubectl("set", "env", "statefulset/db", "VERSION=2")
    release("db-2", "112")
    release("db-1", "122")
    kubectl.rollout("statefulset/db")
    status = kubectl.get("statefulset/db")["status"]
    assert (status["currentReplicas"], status["updatedReplicas"]) == (1, 2)
    assert status["currentRevision"] != status["updateRevision"]

    # A pod below the partition returns with its old template.
    before = kubectl.uids("pods")
    kubectl.delete_pod("db-0")
    expect_identities()
    assert [name for name, uid in kubectl.uids("pods").items() if uid != before[name]] == ["db-0"]
    assert versions() == "122"
    partition(0)
    release("db-0", "222")
    kubectl.rollout("statefulset/db")

    kubectl("scale", "statefulset/db", "--replicas=1")
    eventually("two pods to stop", lambda: (versions(), len(target.tasks())), ("2", 1))
    kubectl("rollout", "undo", "statefulset/db")
    kubectl.rollout("statefulset/db")
    assert kubectl.sh("db-0", "echo $VERSION") == "1"
    kubectl("scale", "statefulset/db", "--replicas=3")
    expect_identities()
    assert versions() == "111"
    stops = [kubectl.sh(name, "cat /data/stopped").split() for name in ("db-2", "db-1")]
    assert float(stops[0][1]) <= float(stops[1][0]), "db-1 was stopped before db-2 had ended"
    kubectl("delete", "statefulset/db")
    eventually("the pods to be deleted", partial(kubectl.listed, "pods"), [])
    assert kubectl.uids("pvc") == claims


def test_parallel_pods(target):
    """Members of a database cluster find each other before they are ready."""
    kubectl = target.kubectl
    pods = template("db", IDLE, {"readinessProbe": exec_probe("false")})
    kubectl.apply(
        headless("peers", publishNotReadyAddresses=True),
        headless("ready"),
        workload(
            "StatefulSet", pods, replicas=2, serviceName="peers", podManagementPolicy="Parallel"
        ),
    )
    running = partial(kubectl.listed, "pods", "?fieldSelector=status.phase%3DRunning")
    eventually("both pods", running, NAMES[:2])
    addresses = [pod["status"]["podIP"] for pod in kubectl.get("pods")["items"]]

    def resolved(name):
        script = f"nslookup -type=a {name}.{kubectl.namespace}.svc.cluster.local || :"
        words = kubectl.sh("db-0", script).split()
        return [address for address in addresses if address in words]

    eventually("the Service's name", partial(resolved, "peers"), addresses)
    assert (resolved("db-1.peers"), resolved("ready")) == (addresses[1:], [])


def test_pods_reuse_pinned_images(target):
    kubectl, host, tag = target.kubectl, target.hosts[0], "short-lived:1"
    host.cli("image", "tag", IMAGE, tag)
    pods = template("db", IDLE, {"image": tag, "imagePullPolicy": "Never"}, nodeName=host.name)
    kubectl.apply(workload("StatefulSet", pods))
    kubectl.ready_pods("db", 1)
    host.cli("image", "rm", "--force", "--all-nodes", tag)
    kubectl.delete_pod("db-0")
    kubectl("scale", "statefulset/db", "--replicas=2")
    kubectl.ready_pods("db", 2)
