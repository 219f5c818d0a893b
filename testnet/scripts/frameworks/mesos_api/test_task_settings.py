"""The user, network, secrets and Linux settings of a task, and the fields that are refused."""

import pwd

import pytest

from ...common import wait_until
from ..framework import MesosGo, Pymesos, Raw
from ..mesos import IMAGE, Mesos, Node
from ..messages import FOREVER, NO_GRACE, docker, encode, mesos_container, resources, task, value
from ..test_tasks import FAST_CHECK
from ..wire import TIMEOUT, Json, bearer, request
from .servers import create_certificate

pytestmark = pytest.mark.breadth

PORT = 31310
# Bits of CapEff in /proc/PID/status.
CAP_CHOWN, CAP_KILL = 1 << 0, 1 << 5


def user_ids(mesos: Mesos, nodes: list[Node], token: str, user: str) -> list[int]:
    """Return the user id that a new framework's task has on each node."""
    framework = MesosGo(mesos, mesos.nodes[0], token, user=user)
    for node in nodes:
        framework.launch(node, task(node.name, "id -u"))
    ids = [int(framework.result(node.name)) for node in nodes]
    # Releases its offers for the next framework.
    mesos.cli("framework", "rm", framework.id)
    return ids


def test_each_namespace_has_one_user(mesos: Mesos) -> None:
    [stable] = set(user_ids(mesos, mesos.nodes, mesos.token, "root"))
    other_token = mesos.create_token("deployer", "--namespace", "other-user")
    [other] = user_ids(mesos, mesos.nodes[:1], other_token, "root")
    assert len({0, stable, other}) == 3

    framework, node = MesosGo(mesos, mesos.nodes[0], user="nobody"), mesos.nodes[2]
    executor = {"executor_id": value("e"), "command": value("id -u"), "resources": resources()}
    framework.launch(node, task("t", None, executor=executor))
    framework.inbox.first("FAILURE")
    assert int(framework.executor_output(node)) == stable

    app, headers = {"id": "/uid", "cmd": f"id -u; {FOREVER}"}, bearer(mesos.token)
    request(node.marathon, "POST", "/v2/apps", app, headers).expect("creating the app", 201)
    mesos.cleanup.callback(node.cli, "rm", "-f", "uid")
    output = wait_until("the app's output", lambda: node.cli("logs", "uid").stdout, TIMEOUT)
    assert int(output.split()[-1]) == stable


def test_framework_user_needs_the_policy_and_a_trusting_node(mesos: Mesos) -> None:
    _, ordinary, trusting = mesos.nodes
    token = mesos.create_namespace("named-user", "--process-users=nobody")
    stable, named = user_ids(mesos, [ordinary, trusting], token, "nobody")
    assert named == pwd.getpwnam("nobody").pw_uid
    assert stable not in (0, named)
    assert user_ids(mesos, [trusting], token, "daemon") == [stable]


def address_in(status: Json) -> str:
    return status["container_status"]["network_infos"][0]["ip_addresses"][0]["ip_address"]


@pytest.mark.parametrize("network", ["HOST", "BRIDGE", "USER"])
def test_status_has_the_address_of_the_container(mesos: Mesos, network: str) -> None:
    framework, node = MesosGo(mesos, mesos.nodes[1]), mesos.nodes[0]
    container = docker(IMAGE, network=network)
    if network == "USER":
        container["network_infos"] = [{"name": "overlay"}]
    server = f"echo served >/tmp/text; httpd -p {PORT} -h /tmp; ip -o -4 address; {FOREVER}"
    framework.launch(node, task("server", server, container=container, kill_policy=NO_GRACE))
    address = address_in(framework.status("server", "TASK_RUNNING"))
    assert (address == node.address) == (network == "HOST")
    assert f" {address}/" in framework.wait_for_output("server")
    framework.reconcile("server")
    reconciled = framework.status("server", "TASK_RUNNING", reason="REASON_RECONCILIATION")
    assert address_in(reconciled) == address

    client = f"until wget -qO- http://{address}:{PORT}/text; do sleep 0.1; done"
    framework.launch(node, task("client", client, container=container))
    assert framework.result("client") == "served\n"


def test_linux_settings(mesos: Mesos) -> None:
    rlimits = {"rlimit_info": {"rlimits": [{"type": "RLMT_NOFILE", "soft": 100, "hard": 200}]}}
    tty = {"tty_info": {"window_size": {"rows": 24, "columns": 80}}}
    capabilities = {"effective_capabilities": {"capabilities": ["CHOWN", "KILL"]}}
    shm = {"ipc_mode": "PRIVATE", "shm_size": 8}
    ulimit = "echo $(ulimit -Sn) $(ulimit -Hn)"
    cases = {
        "rlimits of a process": ({"type": "MESOS", **rlimits}, ulimit, "100 200"),
        "rlimits": (mesos_container(IMAGE, **rlimits), ulimit, "100 200"),
        "tty": (mesos_container(IMAGE, **tty), "test -t 1 && echo terminal", "terminal"),
        "capabilities": (
            mesos_container(IMAGE, linux_info=capabilities),
            "grep CapEff /proc/self/status | cut -f2",
            f"{CAP_CHOWN | CAP_KILL:016x}",
        ),
        "shm": (
            mesos_container(IMAGE, linux_info=shm),
            "df -m /dev/shm | awk 'NR == 2 { print $2 }'",
            "8",
        ),
    }
    tasks = [
        task(name, command, container=container, resources=resources(cpus=0.2))
        for name, (container, command, _) in cases.items()
    ]
    framework = Pymesos(mesos, mesos.nodes[0].mesos)
    framework.launch(mesos.nodes[0], *tasks)
    for name, (_, _, output) in cases.items():
        assert framework.result(name).strip() == output, name


def test_https_health_check(mesos: Mesos) -> None:
    """As in Mesos, the check does not verify the certificate."""
    certificate, key = create_certificate(mesos.scratch)

    def checked(task_id: str, server: str, port: int, grace: float) -> Json:
        check = {"type": "HTTP", "http": {"scheme": "https", "port": port}, **FAST_CHECK}
        check |= {"grace_period_seconds": grace, "consecutive_failures": 2, "timeout_seconds": 1}
        return task(task_id, f"{server} {port}", health_check=check, resources=resources(port=port))

    framework = MesosGo(mesos, mesos.nodes[0])
    tls = f"exec openssl s_server -www -cert {certificate} -key {key} -accept"
    plain = "touch index.html; exec busybox httpd -f -p"
    framework.launch(
        mesos.nodes[1], checked("tls", tls, PORT, 60), checked("plain", plain, PORT + 1, 0)
    )
    framework.status("tls", "TASK_RUNNING", healthy=True)
    framework.status("plain", "TASK_KILLED", healthy=False)


def printing(secret: Json) -> Json:
    variable = {"name": "PASSWORD", "type": "SECRET", "secret": secret}
    return {"value": "echo $PASSWORD", "environment": {"variables": [variable]}}


def test_variable_references_a_secret(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    node.cli("secret", "create", "referenced", "-", stdin="plaintext")
    mesos.cleanup.callback(node.cli, "secret", "rm", "referenced", check=False)
    command = printing({"type": "REFERENCE", "reference": {"name": "referenced"}})
    framework = MesosGo(mesos, node)
    framework.launch(
        node, task("process", command), task("image", command, container=docker(IMAGE))
    )
    assert framework.result("process") == framework.result("image") == "plaintext\n"
    job = framework.native_task("process", ended=True)["job"]
    assert "plaintext" not in node.cli("inspect", job).stdout
    node.cli("framework", "rm", framework.id)

    outsider = Raw(mesos, node, mesos.create_token("deployer", "--namespace", "no-secrets"))
    outsider.launch(node, task("t", command))
    assert outsider.final_status("t")["state"] in ("TASK_ERROR", "TASK_FAILED")
    assert "TASK_RUNNING" not in outsider.states("t")


@pytest.mark.parametrize("scheduler", [Raw, MesosGo])
def test_refused_task_fields(mesos: Mesos, scheduler) -> None:
    volume = {"mode": "RW", "container_path": "/data", "host_path": "data"}
    refused = [
        task("check", check={"type": "TCP", "tcp": {"port": PORT}}),
        task("secret", printing({"type": "VALUE", "value": {"data": encode(b"plaintext")}})),
        task("volumes", container={"type": "MESOS", "volumes": [volume]}),
    ]
    framework = scheduler(mesos, mesos.nodes[0])
    framework.launch(mesos.nodes[0], *refused)
    for info in refused:
        assert info["name"] in framework.status(info["name"], "TASK_ERROR")["message"]


def test_refused_calls(mesos: Mesos) -> None:
    framework = Raw(mesos, mesos.nodes[0], role="refused")
    info = {**framework.info, "id": value(framework.id)}
    framework.send("UPDATE_FRAMEWORK", {"framework_info": info}).expect("UPDATE_FRAMEWORK", 400)
    reserved = [entry | {"role": "refused", "reservation": {}} for entry in resources()]
    operation = {"type": "RESERVE", "id": value("feedback"), "reserve": {"resources": reserved}}
    accept = {"offer_ids": [framework.offer(mesos.nodes[0])["id"]], "operations": [operation]}
    framework.send("ACCEPT", accept).expect("an operation with an id", 400)
