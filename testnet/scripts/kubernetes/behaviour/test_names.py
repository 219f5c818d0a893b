"""ExternalName Services, and the DNS names that Kubernetes gives its name server and pods."""

from functools import partial

import pytest

from ...common.hosts import GATEWAY
from ...network.lab import resolver
from ..kubectl import READY, SERVE, eventually, manifest, template, workload


def alias(name, external_name):
    return manifest("Service", name, spec={"type": "ExternalName", "externalName": external_name})


@pytest.mark.breadth
def test_dns_names(target):
    kubectl, outside = target.kubectl, "192.0.2.77"
    domain = f"{kubectl.namespace}.svc.cluster.local"
    kubectl.apply(
        manifest("Service", "db", spec={"clusterIP": "None", "selector": {"app": "db"}}),
        workload("StatefulSet", template("db", SERVE, READY), replicas=2, serviceName="db"),
        alias("outside", "nas.example.test"),
        alias("inside", f"db-1.db.{domain}"),
        alias("literal", GATEWAY),
    )
    address = kubectl.ready_pods("db", 2)[1]["status"]["podIP"]

    def expect_answer(query, *records):
        def missing():
            return set(records) - set(kubectl.sh("db-0", f"nslookup {query}").split())

        eventually(f"the records of {query}", missing, set())

    eventually("the page", partial(kubectl.sh, "db-0", "wget -qO- inside:8080"), "db-1")
    with resolver(target.scratch, {"nas.example.test": outside}):
        expect_answer(f"-type=a outside.{domain}", "nas.example.test", outside)
    expect_answer(f"-type=a literal.{domain}", GATEWAY)
    expect_answer(address, f"db-1.db.{domain}")
    by_address = f"{address.replace('.', '-')}.{kubectl.namespace}.pod.cluster.local"
    expect_answer(f"-type=a {by_address} kube-dns.kube-system.svc.cluster.local", address)
    assert not kubectl.read("services", "/outside")["spec"].get("clusterIP")
    kubectl.apply(alias("outside", f"db-1.db.{domain}"))
    expect_answer(f"-type=a outside.{domain}", f"db-1.db.{domain}", address)
