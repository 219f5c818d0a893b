"""Affinity, spreading, disruption budgets and drains."""

from functools import partial

import pytest

from ..kubectl import (
    HOSTNAME,
    IDLE,
    eventually,
    is_ready,
    manifest,
    nodes_of,
    pod,
    stays,
    template,
    workload,
)

pytestmark = pytest.mark.breadth

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
ZONE = "topology.kubernetes.io/zone"


def node_term(key, operator, *values):
    return {"matchExpressions": [{"key": key, "operator": operator, "values": values}]}


def pod_term(app, key=HOSTNAME):
    return {"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key}


def deployment(name, replicas, **spec):
    return workload("Deployment", template(name, IDLE, **spec), replicas=replicas)


def ready_on(kubectl, app):
    pods = kubectl.read("pods", f"?labelSelector=app%3D{app}")["items"]
    return nodes_of(list(filter(is_ready, pods)))


def test_affinity(target):
    kubectl, zones = target.kubectl, {"n1": "east", "n2": "east", "n3": "west"}
    for host in target.hosts:
        host.cli("node", "label", host.name, f"{ZONE}={zones[host.name]}")
    eventually("the labels", partial(kubectl.names, "nodes", "-l", ZONE), list(zones))

    def requiring(name, *terms):
        return pod(name, IDLE, affinity={"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}})

    preference = {"weight": 100, "preference": node_term(HOSTNAME, "In", "n2")}
    kubectl.apply(
        requiring("anchor", node_term("absent", "Exists"), node_term(ZONE, "NotIn", "east")),
        requiring("nowhere", node_term(ZONE, "DoesNotExist")),
        pod("prefers", IDLE, affinity={"nodeAffinity": {PREFERRED: [preference]}}),
    )
    assert nodes_of(kubectl.ready_pods("anchor", 1)) == ["n3"]
    assert nodes_of(kubectl.ready_pods("prefers", 1)) == ["n2"]

    spread = pod_term("spread", ZONE) | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    soft = {"weight": 100, "podAffinityTerm": pod_term("soft")}
    kubectl.apply(
        deployment("near", 2, affinity={"podAffinity": {REQUIRED: [pod_term("anchor")]}}),
        deployment("far", 2, affinity={"podAntiAffinity": {REQUIRED: [pod_term("prefers", ZONE)]}}),
        deployment("apart", 4, affinity={"podAntiAffinity": {REQUIRED: [pod_term("apart")]}}),
        deployment("soft", 4, affinity={"podAntiAffinity": {PREFERRED: [soft]}}),
        deployment("spread", 6, topologySpreadConstraints=[spread]),
    )
    assert nodes_of(kubectl.ready_pods("near", 2)) == ["n3"] * 2
    assert nodes_of(kubectl.ready_pods("far", 2)) == ["n3"] * 2
    assert set(nodes_of(kubectl.ready_pods("soft", 4))) == set(zones)
    assert nodes_of(kubectl.ready_pods("spread", 6)).count("n3") == 3
    eventually("one pod on each node", partial(ready_on, kubectl, "apart"), list(zones))
    pending = kubectl.get("pods", "--field-selector=status.phase=Pending")["items"]
    assert sorted(item["metadata"]["labels"]["app"] for item in pending) == ["apart", "nowhere"]


def test_disruption_budget(cluster, target):
    kubectl, (first, second, third) = target.client("admin"), target.hosts
    nodes = partial(ready_on, kubectl, "web")

    def allow(count):
        spec = {"selector": {"matchLabels": {"app": "web"}}, "minAvailable": 2 - count}
        kubectl.apply(manifest("PodDisruptionBudget", "web", spec=spec))
        kubectl.wait("jsonpath={.status.currentHealthy}=2", "pdb/web")
        kubectl.wait(f"jsonpath={{.status.disruptionsAllowed}}={count}", "pdb/web")

    def drain(seconds):
        return kubectl.run("drain", third.name, f"--timeout={seconds}s", check=False)

    with cluster.cordoned(first):
        with cluster.cordoned(second):
            kubectl.apply(deployment("web", 2))
            name = kubectl.ready_pods("web", 2)[0]["metadata"]["name"]
        allow(0)
        path = f"/api/v1/namespaces/{kubectl.namespace}/pods/{name}/eviction"
        assert kubectl.status("POST", path, manifest("Eviction", name))["code"] == 429
        assert drain(1).returncode == 1
        assert kubectl.get("node", third.name)["spec"]["unschedulable"]
        assert nodes() == [third.name] * 2
        allow(1)
        drained = drain(60)
        assert drained.returncode == 0, drained.stderr
        eventually("the evicted pods to move", nodes, [second.name] * 2)

        allow(0)
        kubectl("uncordon", third.name)
        first.cli("node", "drain", second.name, "--deadline=7s")
        stays("pods that the budget protects", nodes, [second.name] * 2, seconds=4)
        eventually("the deadline to override the budget", nodes, [third.name] * 2)

    allow(1)
    first.cli("node", "drain", third.name)

    def available():
        ready = nodes()
        assert ready, "both pods were stopped at once"
        return ready

    eventually("a drain within the budget", available, [first.name] * 2, interval=0.4)


def test_budget_counts_missing_pods(target):
    kubectl = target.kubectl
    spec = {"selector": {"matchLabels": {"app": "db"}}, "maxUnavailable": 1}
    kubectl.apply(
        manifest("PodDisruptionBudget", "db", spec=spec),
        # The second pod is not created, as if it were being replaced.
        workload("StatefulSet", template("db", IDLE), replicas=2, minReadySeconds=3600),
    )
    [node] = nodes_of(kubectl.ready_pods("db", 1))
    nodes = partial(ready_on, kubectl, "db")
    target.hosts[0].cli("node", "drain", node)
    stays("the only ready pod", nodes, [node])
    kubectl("scale", "statefulset/db", "--replicas=1")
    eventually("the pod to move", lambda: [other != node for other in nodes()], [True])
