"""Host ports, container networks and service ports of Marathon apps."""

import json
import socket

import pytest

from ..mesos import IMAGE
from .client import (
    BRIDGE,
    CONTAINER,
    DEFAULTS,
    HTTP_CHECK,
    Marathon,
    page,
    pages,
    serving,
    wait_for,
)

pytestmark = pytest.mark.breadth

SERVICE_PORTS = range(10000, 20001)
UNPUBLISHED = [{"containerPort": 80}]
NAMED_NETWORK = [{"mode": "container", "name": "overlay"}]
CONTAINER_NETWORKS = {
    "container": {
        "networks": NAMED_NETWORK,
        "container": {**CONTAINER, "portMappings": UNPUBLISHED},
    },
    "USER": {
        "ipAddress": {"networkName": "overlay"},
        "container": {"docker": {"image": IMAGE, "network": "USER", "portMappings": UNPUBLISHED}},
    },
    "ipAddress": {"ipAddress": {"networkName": "overlay"}, "container": CONTAINER},
}


def bridged(*mappings):
    return {"networks": BRIDGE, "container": {**CONTAINER, "portMappings": list(mappings)}}


def service_ports(app):
    if app.container:
        return [mapping.service_port for mapping in app.container.port_mappings]
    return [definition.port for definition in app.port_definitions]


@pytest.mark.parametrize("port", [31500, 8123], ids=["in_the_pool", "outside_the_pool"])
def test_require_ports(mesos, marathon, port):
    fields = {"requirePorts": True, "portDefinitions": [{"port": port}], "instances": 3}
    marathon.create("/fixed", cmd=serving("echo $PORT0"), **fields)
    app = marathon.deployed("/fixed", 3)
    endpoints = sorted((task.host, task.ports) for task in app.tasks)
    assert endpoints == [(node.address, [port]) for node in mesos.nodes]
    assert pages(app) == [str(port)] * 3
    # No node has the port free, so the update must stop a task before it starts one.
    marathon.update("/fixed", cmd=serving("echo updated"))
    app = marathon.deployed("/fixed", 3)
    assert pages(app) == ["updated"] * 3
    assert app.last_task_failure is None


def test_container_port_zero_is_the_host_port(marathon):
    fields = bridged({"containerPort": 0, "hostPort": 0})
    marathon.create("/zero", cmd=serving("echo $PORT0"), healthChecks=[HTTP_CHECK], **fields)
    (task,) = marathon.deployed("/zero", 1).tasks
    assert [int(page(task))] == task.ports


def test_udp_and_tcp_share_a_host_port(mesos, marathon):
    fields = bridged(
        {"containerPort": 80, "hostPort": 0, "protocol": "udp,tcp"},
        {"containerPort": 81, "hostPort": 0},
    )
    marathon.create("/both", cmd=serving("echo $PORT0 $PORT1", 80), **fields)
    (task,) = marathon.deployed("/both", 1).tasks
    assert [int(port) for port in page(task).split()] == task.ports
    assert len(set(task.ports)) == 2

    def datagrams():
        # The image has no UDP server, but the kernel counts datagrams for closed ports.
        table = mesos.cli("exec", "both.1", "grep", "^Udp:", "/proc/net/snmp").stdout
        names, counts = (line.split() for line in table.splitlines())
        return int(counts[names.index("NoPorts")])

    before = datagrams()
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.sendto(b"hello", (task.host, task.ports[0]))
    wait_for("the datagram", lambda: datagrams() > before)


@pytest.mark.parametrize("form", CONTAINER_NETWORKS)
def test_container_network(mesos, marathon, form):
    # The client parses ipAddress, but never sends it.
    marathon.post(
        "/private",
        cmd=serving("ip -4 address", 80),
        instances=2,
        constraints=[["hostname", "UNIQUE"]],
        **CONTAINER_NETWORKS[form],
    )
    for task in marathon.deployed("/private", 2).tasks:
        address = task.ip_addresses[0].ip_address
        assert address != task.host
        assert task.ports == []
        wget = ["exec", "private.1", "timeout", "2", "wget", "-qO-", f"http://{address}/"]
        assert f"inet {address}/" in wait_for(address, lambda wget=wget: mesos.cli(*wget).stdout)
    assert not any(task.get("ports") for task in mesos.tasks("marathon.id=/private"))


def test_only_mappings_with_a_host_port_are_published(marathon):
    mappings = [*UNPUBLISHED, {"containerPort": 81, "hostPort": 0}]
    marathon.create(
        "/mixed",
        cmd=serving("echo $PORT0 $PORT1", 81),
        networks=NAMED_NETWORK,
        container={**CONTAINER, "portMappings": mappings},
        healthChecks=[{**HTTP_CHECK, "portIndex": 1}],
    )
    (task,) = marathon.deployed("/mixed", 1).tasks
    (published,) = task.ports
    assert page(task) == f"80 {published}"


def test_service_ports_lead_to_tasks_on_all_nodes(mesos, marathon):
    identify = "echo $MARATHON_APP_ID"
    definitions = {
        "/explicit": {"portDefinitions": [{"port": SERVICE_PORTS.start}]},
        "/default": {},
        "/shop/two": {"portDefinitions": [{"port": 0}, {"port": 0}]},
        "/mapped": {"cmd": serving(identify, 80), **bridged({"containerPort": 80, "hostPort": 0})},
    }
    assigned = {
        app_id: service_ports(marathon.create(app_id, **{"cmd": serving(identify), **fields}))
        for app_id, fields in definitions.items()
    }
    distinct = set().union(*assigned.values())
    assert len(distinct) == 5, assigned
    assert all(port in SERVICE_PORTS for port in distinct), assigned
    assert assigned["/explicit"] == [SERVICE_PORTS.start]

    for node in mesos.nodes:
        peer = Marathon(mesos, node)
        assert {app_id: service_ports(peer.deployed(app_id, 1)) for app_id in assigned} == assigned
        assert {page(task): task.service_ports for task in peer.client.list_tasks()} == assigned
        rows = [
            [end.app_id[1:].replace("/", "_"), str(end.service_port), f"{end.host}:{end.task_port}"]
            for end in peer.client.list_endpoints()
        ]
        text = peer.send("GET", "/v2/tasks", accept="text/plain")
        assert text.headers["Content-Type"].startswith("text/plain")
        assert sorted(line.rstrip().split("\t") for line in text.text.splitlines()) == sorted(rows)


def test_service_ports_survive_updates(mesos, marathon):
    dynamic = {"portDefinitions": [{"port": 0}]}
    # Deleting this app frees a port that a new assignment could prefer.
    marathon.create("/earlier", instances=0, **dynamic)
    (port,) = service_ports(marathon.create("/stable", **dynamic))
    assert port in SERVICE_PORTS
    marathon.client.delete_app("/earlier", force=True)
    peer = Marathon(mesos, mesos.nodes[1])
    peer.deployed("/stable", 1)
    peer.update("/stable", cmd=serving("echo updated"), **dynamic)
    assert service_ports(peer.deployed("/stable", 1)) == [port]
    peer.scale("/stable", 2)
    tasks = [(page(task), task.service_ports) for task in peer.client.list_tasks()]
    assert tasks == [("updated", [port])] * 2


def test_apps_of_groups_and_files_get_service_ports(mesos, marathon, directory):
    idle = {**DEFAULTS, "instances": 0}
    group = {"id": "/group", "apps": [{"id": name, **idle} for name in ("a", "b")]}
    marathon.client.create_group(marathon.library.client.MarathonGroup.from_json(group))
    file = directory / "app.json"
    file.write_text(json.dumps({"id": "/from-file", **idle}))
    mesos.cli("deploy", file)
    ports = {port for app in marathon.client.list_apps() for port in service_ports(app)}
    assert len(ports) == 3
    assert all(port in SERVICE_PORTS for port in ports), ports
