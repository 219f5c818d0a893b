"""A pod is listed for as long as its containers run, whatever stops it or deletes its owner."""

import re
from functools import partial

import pytest

from ...network.lab import background
from ...store.steps import agent_down
from ..kubectl import TIMEOUT, claim, eventually, manifest, mounts, stays, workload
from .processes import Observer, held_template


@pytest.fixture
def pods(cluster, target):
    observer = Observer(cluster, target)
    yield observer
    for process in observer.processes():
        process.release()


def finish(pods, *stopping, running):
    """Check the lists while these processes are stopping, and after they have ended."""
    pods.settle(*stopping)
    for process in stopping:
        process.release()
    return pods.settle(running=running)


def wait_for_command(target, pods, process, argv):
    """The command must stop the process, and return only when that has ended."""
    log = target.scratch / "command.log"
    with background(*argv, log=log) as command:
        pods.settle(process)
        stays("the command's exit code", command.poll, None)
        process.release()
        assert command.wait(TIMEOUT) == 0, log.read_text()
        assert process not in pods.processes()


def drain(cluster, target, pods, process):
    admin = cluster.kubectl()
    wait_for_command(target, pods, process, admin.argv("drain", process.node))
    (moved,) = pods.settle(running=1).values()
    assert moved.node != process.node
    admin("uncordon", process.node)
    return moved


def bare_pod(name, **spec):
    return manifest("Pod", name, spec=held_template(name)["spec"] | spec)


def test_listed_pods_of_a_deployment(cluster, target, pods):
    kubectl = target.kubectl

    def expect_serving(name, process):
        def endpoints():
            subsets = kubectl.read("endpoints", "/web").get("subsets") or []
            return [entry["ip"] for subset in subsets for entry in subset.get("addresses") or []]

        address = kubectl.read("pods", f"/{name}")["status"]["podIP"]
        eventually("the endpoints", endpoints, [address])
        assert kubectl.sh(name, "echo $POD_UID") == process.uid
        fetch = "for i in $(seq 12); do wget -qO- web:8080; done | sort -u"
        eventually("the pods that answer", partial(kubectl.sh, name, fetch), process.uid)

    with pods.throughout():
        service = {"selector": {"app": "web"}, "ports": [{"port": 8080}]}
        kubectl.apply(
            workload("Deployment", held_template("web")), manifest("Service", "web", spec=service)
        )
        kubectl.rollout("deployment/web")
        old = pods.settle(running=1)["web-1"]

        kubectl("set", "env", "deployment/web", "STUCK=yes")
        both = pods.settle(running=2)
        assert both.pop("web-1") == old
        ((name, new),) = both.items()
        assert re.fullmatch("web-1x[0-9a-f]{5}", name)
        expect_serving("web-1", old)

        kubectl.sh(name, "touch /tmp/ready")
        assert pods.settle(old, running=1) == {"web-1": old, name: new}
        expect_serving(name, new)
        states = {row["NAME"]: row["STATUS"] for row in kubectl.table("pods")}
        assert states == {"web-1": "Terminating", name: "Running"}
        kubectl.wait("condition=Ready=false", "pod/web-1")
        assert finish(pods, old, running=1) == {"web-1": new}

        kubectl("scale", "deployment/web", "--replicas=2")
        second = pods.settle(running=2)["web-2"]
        kubectl("scale", "deployment/web", "--replicas=1")
        assert finish(pods, second, running=1) == {"web-1": new}

        moved = drain(cluster, target, pods, new)
        kubectl("delete", "pod/web-1", "--wait=false")
        last = finish(pods, moved, running=1)["web-1"]
        assert len({process.uid for process in (old, new, moved, last)}) == 4
        kubectl("delete", "deployment/web")
        finish(pods, last, running=0)


def test_listed_pods_of_a_stateful_set(cluster, target, pods):
    """`running` shows that no successor starts before its predecessor has ended."""
    kubectl = target.kubectl
    database = workload("StatefulSet", held_template("db"))
    with pods.throughout():
        kubectl.apply(database)
        kubectl("scale", "statefulset/db", "--replicas=2")
        kubectl.ready_pods("db", 2)
        old = pods.settle(running=2)

        kubectl("set", "env", "statefulset/db", "STUCK=yes")
        assert pods.settle(old["db-1"], running=1) == old
        stuck = finish(pods, old["db-1"], running=2)
        assert stuck["db-0"] == old["db-0"]
        kubectl("rollout", "undo", "statefulset/db")
        repaired = finish(pods, stuck["db-1"], running=2)
        kubectl("scale", "statefulset/db", "--replicas=1")
        assert finish(pods, repaired["db-1"], running=1) == {"db-0": old["db-0"]}

        moved = drain(cluster, target, pods, old["db-0"])
        kubectl("delete", "statefulset/db")
        kubectl.apply(database)
        assert pods.settle(moved, running=0) == {"db-0": moved}
        stays("the processes", pods.processes, {moved})
        assert finish(pods, moved, running=1)["db-0"].uid != moved.uid


@pytest.mark.breadth
def test_name_of_a_terminating_pod(target, pods):
    kubectl, solo = target.kubectl, bare_pod("solo", nodeName="n2")
    path = f"/api/v1/namespaces/{kubectl.namespace}/pods"
    kubectl.apply(solo)
    old = pods.settle(running=1)["solo"]
    kubectl("delete", "pod/solo", "--wait=false")
    assert kubectl.read("pods", "/solo")["metadata"]["deletionTimestamp"]
    pods.settle(old, running=0)
    with agent_down(target.hosts[1]):
        pass
    assert pods.settle(old, running=0) == {"solo": old}
    for client in pods.clients.values():
        assert client.status("POST", path, solo)["code"] == 409
        assert client.status("PUT", f"{path}/solo", solo)["code"] == 409
    wait_for_command(target, pods, old, kubectl.argv("delete", "pod/solo"))
    kubectl.apply(solo)
    assert pods.settle(running=1)["solo"].uid != old.uid
    kubectl("delete", "pod/solo", "--force")
    assert pods.processes() == set()


@pytest.mark.breadth
def test_other_deletions(cluster, target, pods):
    kubectl, web = target.kubectl, workload("Deployment", held_template("web"))
    with pods.throughout():
        kubectl.apply(web, bare_pod("solo"))
        old = pods.settle(running=2)
        kubectl("delete", "deployment/web")
        kubectl.apply(web)
        assert pods.settle(old["web-1"])["web-1"] == old["web-1"]
        new = finish(pods, old["web-1"], running=2)
        host = cluster.first
        variables = [f"{name}={value}" for name, value in host.env.items()]
        with background("env", *variables, *host.argv("rm", f"{kubectl.namespace}/web")):
            finish(pods, new["web-1"], running=1)
        cluster.kubectl()("delete", "namespace", kubectl.namespace, "--wait=false")
        finish(pods, old["solo"], running=0)


def test_orphans_of_a_stateful_set(target, pods):
    """This is how a claim template is changed."""
    kubectl, data = target.kubectl, claim("data")
    template = held_template("db", **mounts("data"))

    def owners():
        metadata = kubectl.read("pods", "/db-0")["metadata"]
        return [owner["uid"] for owner in metadata.get("ownerReferences", [])]

    kubectl.apply(workload("StatefulSet", template, volumeClaimTemplates=[data]))
    before = pods.settle(running=1)
    kubectl.sh("db-0", "echo kept >/data/rows")
    kubectl("delete", "statefulset/db", "--cascade=orphan")
    assert (kubectl.names("statefulsets"), owners()) == ([], [])
    assert pods.settle(running=1) == before

    data["spec"]["resources"]["requests"]["storage"] = "20Mi"
    kubectl.apply(workload("StatefulSet", template, replicas=2, volumeClaimTemplates=[data]))
    kubectl.rollout("statefulset/db")
    assert owners() == [kubectl.uids("statefulsets")["db"]]
    after = pods.settle(running=2)
    assert after["db-0"] == before["db-0"]
    assert kubectl.sh("db-0", "cat /data/rows") == "kept"
    claims = kubectl.get("pvc")["items"]
    assert [item["spec"]["resources"]["requests"]["storage"] for item in claims] == ["10Mi", "20Mi"]
    kubectl("delete", "statefulset/db")
    finish(pods, *after.values(), running=0)


@pytest.mark.breadth
def test_orphans_of_a_deployment(target, pods):
    """This is how a selector is changed."""
    kubectl, template = target.kubectl, held_template("web")
    template["metadata"]["labels"]["tier"] = "front"
    kubectl.apply(workload("Deployment", template))
    before = pods.settle(running=1)
    kubectl("delete", "deployment/web", "--cascade=orphan")
    assert kubectl.names("deployments") == []
    assert pods.settle(running=1) == before

    selector = {"matchLabels": {"tier": "front"}}
    kubectl.apply(workload("Deployment", template, replicas=2, selector=selector))
    kubectl.rollout("deployment/web")
    after = pods.settle(running=2)
    assert after["web-1"] == before["web-1"]

    path = f"/api/v1/namespaces/{kubectl.namespace}"
    refusal = target.client("admin").status("DELETE", path, {"propagationPolicy": "Orphan"})
    assert refusal["code"] == 422
    kubectl("delete", "deployment/web")
    finish(pods, *after.values(), running=0)
