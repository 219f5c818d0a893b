"""The read-only endpoints of the Mesos master and agent."""

import http.client
import json
import time
from contextlib import closing
from typing import Any
from urllib.parse import urlencode

import pytest

from ..common import wait_until
from .framework import Raw
from .mesos import CPUS, Mesos, Node
from .messages import FOREVER, amount, capabilities, sandbox, scalar, task, value
from .wire import TIMEOUT, Json, bearer, request

pytestmark = pytest.mark.breadth

MASTER = [
    *("state", "state.json", "state-summary", "frameworks", "slaves", "tasks", "tasks.json"),
    *("roles", "roles.json", "flags", "quota", "weights"),
    *("maintenance/schedule", "maintenance/status"),
]
USAGE = ["containers", "monitor/statistics", "monitor/statistics.json"]
AGENT = ["state", "state.json", "flags", *USAGE]
SHARED = ["metrics/snapshot", "system/stats.json", "files/debug"]
PATHS = [
    *(f"/{name}" for name in MASTER + USAGE + SHARED),
    *(f"/master/{name}" for name in MASTER),
    *(f"/slave(1)/{name}" for name in AGENT),
]


def only(items: list[Json], **fields: object) -> Json:
    (found,) = [item for item in items if fields.items() <= item.items()]
    return found


def fetch(mesos: Mesos, node: Node, path: str) -> tuple[http.client.HTTPResponse, bytes]:
    with closing(http.client.HTTPConnection(node.mesos, timeout=TIMEOUT)) as connection:
        connection.request("GET", path, headers=bearer(mesos.token))
        response = connection.getresponse()
        return response, response.read()


def wait_for_tasks(framework: Raw, node: Node, *states: str) -> None:
    """Wait until a node lists the framework's tasks in these states, oldest first."""

    def listed() -> bool:
        tasks = framework.mesos.get(node, f"/tasks?order=asc&framework_id={framework.id}")["tasks"]
        return tuple(entry["state"] for entry in tasks) == states

    wait_until(f"{node.name} to list {states}", listed, TIMEOUT, 0.05)


def test_master_state(mesos: Mesos) -> None:
    gateway, node, reader = mesos.nodes
    labels = [{"key": "tier", "value": "web"}]
    discovery = {"visibility": "EXTERNAL", "name": "site"}
    info: Json = {"role": "site", "principal": "p", "webui_url": "/ui", "checkpoint": True}
    aware = capabilities("PARTITION_AWARE")
    framework = Raw(mesos, gateway, labels={"labels": labels}, capabilities=aware, **info)
    framework.launch(node, task("done", "true"))
    framework.status("done", "TASK_FINISHED")
    framework.launch(node, task("web", labels={"labels": labels}, discovery=discovery))
    wait_for_tasks(framework, reader, "TASK_FINISHED", "TASK_RUNNING")
    offer = framework.whole_offer(gateway)

    state = mesos.get(reader, "/state")
    assert (state["leader"], state["activated_slaves"]) == (f"master@{reader.mesos}", 3)
    assert state["flags"] == mesos.get(reader, "/flags")["flags"]
    listed = only(state["frameworks"], id=framework.id, labels=labels, **info)
    assert (listed["capabilities"], listed["failover_timeout"]) == (["PARTITION_AWARE"], 600)
    assert state["start_time"] < listed["registered_time"] < time.time()
    offered = only(listed["offers"], id=offer["id"]["value"], slave_id=gateway.id)["resources"]
    assert (offered["cpus"], offered["disk"]) == (CPUS, amount(offer, "disk"))
    (status,) = only(listed["tasks"], id="web", labels=labels, discovery=discovery)["statuses"]
    (network,) = status["container_status"]["network_infos"]
    assert network["ip_addresses"][0]["ip_address"] == node.address

    summary = mesos.get(reader, "/state-summary")
    counted = only(summary["frameworks"], id=framework.id, TASK_RUNNING=1, TASK_FINISHED=1)
    assert counted["slave_ids"] == [node.id]
    assert framework.id in only(summary["slaves"], id=node.id, TASK_RUNNING=1)["framework_ids"]
    role = only(mesos.get(reader, "/roles")["roles"], name="site", weight=1)
    assert (role["frameworks"], role["allocated"]["cpus"]) == ([framework.id], 0.5)
    metrics = mesos.get(reader, "/metrics/snapshot")
    assert (metrics["master/cpus_total"], metrics["master/cpus_used"]) == (3 * CPUS, 0.5)
    assert (metrics["master/tasks_running"], metrics["slave/tasks_running"]) == (1, 0)

    pages = {
        "limit=1": ["web"],
        "offset=1": ["done"],
        "offset=9": [],
        "task_id=done": ["done"],
        "limit=-1": ["web", "done"],
        "limit=many": ["web", "done"],
    }
    for query, ids in pages.items():
        tasks = mesos.get(reader, f"/tasks?framework_id={framework.id}&{query}")["tasks"]
        assert [entry["id"] for entry in tasks] == ids, query
    assert mesos.get(reader, "/frameworks?framework_id=missing")["frameworks"] == []
    response, _ = fetch(mesos, reader, "/master/redirect")
    assert (response.status, response.getheader("Location")) == (307, f"//{reader.mesos}")

    framework.resubscribe(reader)
    (again,) = mesos.get(reader, f"/frameworks?framework_id={framework.id}")["frameworks"]
    assert listed["registered_time"] == again["registered_time"] < again["reregistered_time"]


def test_usage_reservations_and_their_visibility(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    stranger = bearer(mesos.create_token("viewer", "--namespace", "strangers"))
    framework = Raw(mesos, node, role="concealed", principal="p")
    reserved = {"resources": [scalar("cpus", 1, role="concealed", reservation={"principal": "p"})]}
    framework.accept(framework.whole_offer(node), {"type": "RESERVE", "reserve": reserved})
    found = wait_until("the reservation", lambda: node.items("reservation", "ls"), TIMEOUT, 0.05)
    mesos.cleanup.callback(node.cli, "reservation", "rm", found[0]["id"])
    framework.launch(node, task("t"))
    wait_for_tasks(framework, node, "TASK_RUNNING")

    (agent,) = mesos.get(node, f"/slaves?slave_id={node.id}")["slaves"]
    assert agent["reserved_resources"]["concealed"]["cpus"] == 1
    assert agent["unreserved_resources"]["cpus"] == CPUS - 1
    assert only(agent["reserved_resources_full"]["concealed"], name="cpus", role="concealed")
    assert only(agent["used_resources_full"], name="cpus")["scalar"] == {"value": 0.5}
    usage = only(mesos.get(node, "/monitor/statistics"), executor_id="t")["statistics"]
    assert (usage["cpus_limit"], usage["mem_limit_bytes"]) == (0.5, 64 << 20)
    assert usage["mem_total_bytes"] > 0
    (container,) = mesos.get(node, f"/containers?framework_id={framework.id}&executor_id=t")
    assert container["status"]["container_id"] == value(container["container_id"])
    assert mesos.get(node, "/containers?container_id=missing") == []
    assert fetch(mesos, node, "/containers?executor_id=t")[0].status == 400
    system = mesos.get(node, "/system/stats.json")
    assert 0 < system["mem_free_bytes"] < system["mem_total_bytes"]

    for path in PATHS:
        request(node.mesos, "GET", path).expect(f"{path} without a token", 401)
        text = request(node.mesos, "GET", path, None, stranger).expect(path, 200).text
        assert framework.id not in text, path
        assert "concealed" not in text, path
    for run in ("latest", container["container_id"]):
        path = f"/files/download?path=/frameworks/{framework.id}/executors/t/runs/{run}/stdout"
        assert fetch(mesos, node, path)[0].status == 200
        request(node.mesos, "GET", path, None, stranger).expect(path, 404)
    for path in ("/health", "/master/health", "/slave(1)/health"):
        request(node.mesos, "GET", path).expect(path, 200)


def test_quota_and_maintenance(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    node.cli("quota", "set", "limited", "--cpus", "1.5")
    limits = only(mesos.get(node, "/quota")["configs"], role="limited")["limits"]
    assert limits == {"cpus": {"value": 1.5}}

    assert mesos.get(node, "/maintenance/schedule") == {}
    mesos.cleanup.callback(node.cli, "node", "uncordon", node.name)
    node.cli("node", "drain", node.name, "--deadline", "0")
    status = wait_until("the drain", lambda: mesos.get(node, "/maintenance/status"), TIMEOUT, 0.05)
    machine = {"hostname": node.address, "ip": node.address}
    assert status == {"draining_machines": [{"id": machine}]}
    window = only(mesos.get(node, "/maintenance/schedule")["windows"], machine_ids=[machine])
    assert abs(window["unavailability"]["start"]["nanoseconds"] / 1e9 - time.time()) < TIMEOUT
    assert only(mesos.get(node, "/slaves")["slaves"], deactivated=True)["id"] == node.id


def test_download_from_the_latest_run(mesos: Mesos) -> None:
    reader, node = mesos.nodes[:2]
    framework = Raw(mesos, node)
    framework.launch(node, task("t", "echo first"))
    first = sandbox(framework.id, framework.status("t", "TASK_FINISHED"))
    wait_for_tasks(framework, reader, "TASK_FINISHED")
    script = rf"seq 200000 | tr '\n' '\377' >data; touch empty; printf '\376\n'; {FOREVER}"
    framework.launch(node, task("t", script))
    wait_for_tasks(framework, reader, "TASK_FINISHED", "TASK_RUNNING")
    latest = f"/frameworks/{framework.id}/executors/t/runs/latest"

    def download(path: str) -> tuple[http.client.HTTPResponse, bytes]:
        return fetch(mesos, reader, f"/files/download?{urlencode({'path': path})}")

    wait_until("output", lambda: download(f"{latest}/stdout")[1] == b"\xfe\n", TIMEOUT, 0.05)
    assert download(f"{first}/stdout")[1] == b"first\n"
    response, data = download(f"{latest}/data")
    assert response.getheader("Content-Disposition") == "attachment; filename=data"
    assert data == b"".join(b"%d\xff" % number for number in range(1, 200001))
    work_dir = mesos.get(node, "/slave(1)/flags")["flags"]["work_dir"]
    statuses = {
        f"{work_dir}/slaves/{node.id}{latest}/empty": 200,
        f"{work_dir}/slaves/{reader.id}{latest}/empty": 404,
        f"{latest}/missing": 404,
        f"{latest}/..": 404,
        latest: 400,
    }
    assert {path: download(path)[0].status for path in statuses} == statuses


def test_executor_reads_its_agent(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    other = Raw(mesos, node, mesos.create_token("deployer", "--namespace", "strangers"))
    other.launch(node, task("other"))
    other.status("other", "TASK_RUNNING")
    other.subscription.disconnect()
    framework = Raw(mesos, mesos.nodes[0])
    names = [*AGENT, *SHARED, "version", "slave(1)/state"]
    urls = " ".join(f'"http://$MESOS_AGENT_ENDPOINT/{name}"' for name in names)
    script = rf"curl -s -w '\n' {urls} >replies; echo done; {FOREVER}"
    executor = {"executor_id": value("reader"), "command": value(script)}
    framework.launch(node, task("t", None, executor=executor))
    root = f"/frameworks/{framework.id}/executors/reader/runs/latest"

    def read(path: str) -> Any:
        return mesos.get(node, f"/files/read?offset=0&path={path}")["data"]

    wait_until("the executor's requests", lambda: read(f"{root}/stdout"), TIMEOUT, 0.05)
    text = fetch(mesos, node, f"/files/download?path={root}/replies")[1].decode()
    assert other.id not in text
    replies = dict(zip(names, map(json.loads, text.splitlines()), strict=True))
    state = replies["state"]
    assert (state["id"], state["flags"]["work_dir"]) == (node.id, str(node.data))
    own = only(only(state["frameworks"], id=framework.id)["executors"], id="reader")
    assert read(f"{own['directory']}/stdout") == "done\n"
    assert replies["metrics/snapshot"]["slave/cpus_total"] == CPUS
    # It never subscribes, so a teardown would wait for its grace period.
    node.cli("stop", own["container"])
