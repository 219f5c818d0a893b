"""Features that need only one host, through Docker's CLI, Compose and kubectl."""

from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from ..cluster import ALL_CLIENTS
from ..common import wait_until
from ..common.hosts import GATEWAY, Host
from ..compose.steps import http_get, new_project, service
from ..docker.steps import daemon, web_server
from ..kubernetes.kubectl import READY, SERVE, manifest, stays, template, workload
from .lan import SUBNET, cached_mac
from .steps import TIMEOUT, eventually, source_address

pytestmark = pytest.mark.breadth

ONE_HOST = replace(ALL_CLIENTS, hosts=[Host])
# Passes from its fifth run on.
FIFTH_CHECK = "echo >>/tmp/checks; test $(wc -l </tmp/checks) -ge 5"


@pytest.fixture
def cluster_setup():
    return ONE_HOST


def test_macvlan_network_of_the_docker_cli(cluster):
    docker, pool = cluster.docker(), "192.0.2.128/28"
    fixed, mac = "192.0.2.60", "02:42:00:00:00:60"
    addresses = ["--subnet", SUBNET, "--gateway", GATEWAY, "--ip-range", pool]
    docker.cli("network", "create", "-d", "macvlan", *addresses, "-o", "parent=eth0", "lan")
    network = docker.inspect("network", "lan")
    assert (network["Driver"], network["Options"]["parent"]) == ("macvlan", "eth0")
    assert network["IPAM"]["Config"] == [{"Subnet": SUBNET, "Gateway": GATEWAY, "IPRange": pool}]

    def address_of(name):
        return docker.inspect("container", name)["NetworkSettings"]["Networks"]["lan"]["IPAddress"]

    for name, flags in (("fixed", ["--ip", fixed, "--mac-address", mac]), ("pooled", [])):
        docker.cli(
            "run", "-d", "--name", name, "--network=lan", *flags, "busybox", *web_server(name)
        )
        eventually(f"the page of {name}", partial(http_get, address_of(name), 80), name)
    pooled = address_of("pooled")
    assert (address_of("fixed"), cached_mac(fixed)) == (fixed, mac)
    assert ip_address(pooled) in ip_network(pool)
    assert docker.output("exec", "fixed", "cat", "/sys/class/net/eth0/address") == mac
    assert docker.output("exec", "fixed", "wget", "-qO-", "pooled") == "pooled"
    variables = [f"{name}={value}" for name, value in docker.env.items()]
    assert source_address(["env", *variables, docker.binary, "exec", "pooled"]) == pooled

    docker.cli("restart", "pooled")
    eventually("the page after a restart", partial(http_get, pooled, 80), "pooled")
    docker.cli("rm", "-f", "fixed", "pooled")
    docker.cli("network", "rm", "lan")
    assert docker.exit_code("network", "create", "-d", "ipvlan", *addresses, "lan") != 0


def test_health_start_interval(cluster):
    docker, project = cluster.docker(), new_project(cluster, "photos")
    periods = ["--health-interval=100ms", "--health-start-period=1h", "--health-start-interval=1h"]
    docker.cli(
        "run", "-d", "--name=rare", "--health-cmd", FIFTH_CHECK, *periods, "busybox", *daemon()
    )
    check = {"interval": "1h", "start_period": "1h", "start_interval": "200ms"}
    db = service(healthcheck={"test": FIFTH_CHECK.replace("$", "$$"), **check})
    project.define({"db": db, "app": service(depends_on={"db": {"condition": "service_healthy"}})})
    project.up()

    stays("the checks of a healthy container", lambda: project.sh("db", "wc -l </tmp/checks"), "5")
    rare = docker.inspect("container", "rare")
    assert rare["Config"]["Healthcheck"]["StartInterval"] == 3600 * 10**9
    assert rare["State"]["Health"]["Status"] == "starting"


def test_terminating_pod_keeps_its_name(cluster):
    kubectl = cluster.kubectl()
    headless = {"clusterIP": "None", "selector": {"app": "db"}}
    hook = "touch /tmp/stopping; until [ -e /tmp/released ]; do sleep 0.1; done"
    container = {**READY, "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", hook]}}}}
    pods = template("db", SERVE, container, terminationGracePeriodSeconds=TIMEOUT)
    kubectl.apply(
        manifest("Service", "db", spec={**headless, "publishNotReadyAddresses": True}),
        manifest("Service", "ready", spec=headless),
        workload("StatefulSet", pods, replicas=2, serviceName="db"),
    )
    first, second = (pod["status"]["podIP"] for pod in kubectl.ready_pods("db", 2))
    kubectl.sh("db-0", "touch /tmp/released")

    def addresses(name):
        answer = kubectl.sh("db-0", f"nslookup -type=a {name}.default.svc.cluster.local || true")
        return {first, second} & set(answer.split())

    eventually("both pods", partial(addresses, "ready"), {first, second})
    kubectl("scale", "statefulset/db", "--replicas=1")
    wait_until("the hook", lambda: kubectl.sh("db-1", "ls /tmp/stopping"), TIMEOUT)
    eventually("the Service without the field", partial(addresses, "ready"), {first})
    assert addresses("db") == {first, second}
    assert kubectl.sh("db-0", "wget -qO- db-1.db:8080") == "db-1"

    kubectl.sh("db-1", "(sleep 0.5; touch /tmp/released) >/dev/null 2>&1 &")
    eventually("the name of the deleted pod", partial(addresses, "db-1.db"), set())
