"""The life of a release under Helm 3 and 4."""

import json
from dataclasses import replace
from functools import partial

import pytest

from ...common import Failure, run
from ...docker.steps import traefik_image
from ...frameworks.wire import request
from ...network.floating import ADDRESS, only_holder
from ...replication.steps import Volume
from ..kubectl import (
    DEFAULT_CLASS,
    READY,
    SERVE,
    TIMEOUT,
    eventually,
    is_ready,
    manifest,
    nodes_of,
    pod,
)
from .helm import CHARTS, DEFAULT_IMAGE, Helm

pytestmark = pytest.mark.breadth

CHART_OBJECTS = "app.kubernetes.io/instance=demo"


@pytest.mark.parametrize(("node_count", "major"), [(1, 3), (3, 4)])
def test_default_chart(target, load_image, major):
    """Each command goes to the next node."""
    load_image("nginx", DEFAULT_IMAGE)
    clients = [Helm(major, target.client("deployer", host, limited=True)) for host in target.hosts]
    first, second, third = (clients * 3)[:3]
    kubectl, chart = target.kubectl, target.scratch / "demo"

    def expect_release(helm, revision, versions):
        def ready():
            pods = filter(is_ready, helm.kubectl.get("pods", "-l", CHART_OBJECTS)["items"])
            return [pod["metadata"]["labels"].get("version") for pod in pods]

        assert versions[0] in ready(), "--wait returned before a new pod was ready"
        eventually("the pods", ready, versions)
        for client in clients:
            eventually("the releases", client.releases, [("demo", revision, "deployed")])

    first("create", chart)
    first.wait("install", "demo", chart)
    expect_release(first, 1, [None])
    second.wait("upgrade", "demo", chart, "--set=replicaCount=2,podLabels.version=two")
    expect_release(second, 2, ["two"] * 2)
    third.wait("rollback", "demo", "1")
    expect_release(third, 3, [None])
    first("test", "demo", "--logs", f"--timeout={TIMEOUT}s")
    assert kubectl.get("pod/demo-test-connection")["status"]["phase"] == "Succeeded"
    second.wait("uninstall", "demo")
    eventually("the releases", first.releases, [])
    # Helm leaves its hooks.
    left = partial(kubectl.names, "all,serviceaccounts", "-l", CHART_OBJECTS)
    eventually("the objects", left, ["demo-test-connection"])
    assert kubectl.names("secrets") == []


@pytest.mark.parametrize(("major", "driver"), [(3, "configmap"), (4, "secret")])
def test_hooks(target, major, driver):
    kubectl, chart = target.kubectl, CHARTS / "hooks"
    helm = Helm(major, kubectl, driver)
    helm.wait("install", "demo", chart, "--wait-for-jobs")
    assert kubectl.names("jobs") == ["after", "work"]
    assert kubectl("logs", "job/after").split() == ["before-1", "work", "after-1"]
    helm.wait("upgrade", "demo", chart)
    assert kubectl("logs", "job/after").split()[3:] == ["before-2", "after-2"]
    with pytest.raises(Failure):
        helm.wait("upgrade", "demo", chart, "--set=exitCode=1")
    assert kubectl.get("job/before")["status"]["failed"] == 1
    history = json.loads(helm("history", "demo", "-o", "json"))
    assert [release["status"] for release in history] == ["superseded", "deployed", "failed"]
    helm.wait("uninstall", "demo")
    assert kubectl("logs", "job/farewell").split()[5:] == ["before-3", "farewell-3"]


def sql(kubectl, statement):
    """Connect through the pod's DNS name, with the password in the chart's Secret."""
    script = f'PGPASSWORD=$POSTGRES_PASSWORD psql -h db-0.db -U postgres -qAtc "{statement}"'
    return kubectl.sh("db-0", script, "postgres").split()


@pytest.fixture
def shop(load_image):
    load_image("nginx", DEFAULT_IMAGE)
    load_image("postgres", "postgres:15")
    return CHARTS / "shop"


def test_shop(target, shop):
    kubectl, helm, rows = target.kubectl, Helm(3, target.kubectl), []

    def pages():
        curl = ["curl", "-fs", "--max-time", "5", "-H", "Host: shop.test"]
        return [run(*curl, host.address, check=False).stdout for host in target.hosts]

    def expect_edition(edition):
        assert edition in kubectl.sh("db-0", "cat $PGDATA/postmaster.opts", "postgres")
        eventually("the database", partial(sql, kubectl, "show cluster_name"), [edition])
        assert sql(kubectl, "table orders") == rows
        sql(kubectl, f"insert into orders values ('{edition}')")
        rows.append(edition)
        eventually("the page on every node", pages, [edition] * 3)

    helm.wait("install", "shop", shop)
    expect_edition("first")
    assert kubectl.sh("db-0", "stat -c %u:%g $PGDATA", "postgres") == "999:2000"
    helm.wait("upgrade", "shop", shop, "--set=edition=second")
    expect_edition("second")
    helm.wait("rollback", "shop", "1")
    expect_edition("first")
    helm.wait("uninstall", "shop")
    eventually("the route to be removed", pages, [""] * 3)
    eventually("the pods to stop", target.nodes, [])
    assert kubectl.names("pvc") == ["data-db-0"]


def test_traefik(target):
    kubectl, helm = target.kubectl, Helm(3, target.kubectl)

    def replies(name):
        return [request(host.address, "GET", "/", headers={"Host": name}) for host in target.hosts]

    def pages(name):
        return {reply.text for reply in replies(name)}

    target.hosts[0].cli("image", "load", "-i", traefik_image())
    helm.wait("install", "traefik", CHARTS / "traefik")
    spec = {"selector": {"app": "site"}, "ports": [{"port": 80, "targetPort": 8080}]}
    kubectl.apply(pod("site", SERVE, READY, nodeName="n2"), manifest("Service", "site", spec=spec))
    # Traefik's Service has port 80, so the built-in proxy cannot be what answers.
    kubectl("create", "ingress", "routed", "--rule=traefik.test/*=site:80")
    assert kubectl.get("ingress/routed")["spec"]["ingressClassName"] == "traefik"
    try:
        eventually("the page through Traefik", partial(pages, "traefik.test"), {"site\n"})
    finally:
        print(kubectl("logs", "deployment/traefik", "--tail=10"))

    # The built-in proxy would serve the Ingress without its controller's authentication.
    helm.wait("uninstall", "traefik")
    assert "traefik" not in kubectl.names("ingressclasses")
    eventually("Traefik to end", partial(kubectl.listed, "pods"), ["site"])
    kubectl("create", "ingress", "control", "--rule=built-in.test/*=site:80")
    eventually("the built-in proxy", partial(pages, "built-in.test"), {"site\n"})
    assert {reply.status for reply in replies("traefik.test")} == {404}
    kubectl("delete", "ingress", "--all")


def test_shop_failover(cluster, target, shop):
    """The lost node has the database and the floating address, and wrote the kubeconfig."""
    admin, config = cluster.kubectl(), target.scratch / "floating.kubeconfig"
    admin.patch("storageclass/replicated", {"metadata": {"annotations": {DEFAULT_CLASS: "true"}}})
    cluster.first.cli("network", "address", "add", ADDRESS)
    victim = only_holder(cluster.hosts)
    config.write_text(victim.cli("kubeconfig").stdout)
    kubectl = replace(target.kubectl, config=config)
    helm, volume = Helm(4, kubectl), Volume(cluster, f"{kubectl.namespace}/data-db-0")

    def expect_database(client, host, rows):
        eventually("the pod", lambda: nodes_of(client.ready_pods("db", 1)), [host.name])
        eventually("the rows", partial(sql, client, "table orders"), rows)

    helm.wait("install", "shop", shop)
    if volume.wait_healthy().primary is not victim:
        victim.cli("volume", "move", volume.name, victim.name)
    successor = volume.wait_healthy(victim).replica
    expect_database(kubectl, victim, [])
    sql(kubectl, "insert into orders values ('before')")
    victim.power_off()
    try:
        expect_database(kubectl, successor, ["before"])
        helm.wait("upgrade", "shop", shop, "--set=edition=second")
        assert helm.releases() == [("shop", 2, "deployed")]
        eventually("the new pod", partial(sql, kubectl, "show cluster_name"), ["second"])
        sql(kubectl, "insert into orders values ('after')")
    finally:
        victim.boot()
    expect_database(target.client("deployer", victim), successor, ["before", "after"])
    helm.wait("uninstall", "shop")
    admin("annotate", "storageclass/replicated", f"{DEFAULT_CLASS}-")
    cluster.first.cli("network", "address", "rm", ADDRESS)
