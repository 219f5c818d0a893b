"""Who gets an address on the LAN, and when it is free again."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..common import Agent, run, wait_until
from ..common.hosts import GATEWAY
from ..compose.steps import error_of, http_get, new_project, server, service
from ..projects.steps import summary
from .lan import SUBNET, ArpWatch
from .steps import API_PORT, MACVLAN, TIMEOUT, answering_node, eventually, name_server


def test_address_of_another_machine_is_refused(cluster):
    taken = "192.0.2.54"
    project = new_project(cluster, "intruder")
    project.define(
        {"dns": name_server(networks={"lan": {"ipv4_address": taken}})}, networks={"lan": MACVLAN}
    )
    watch = ArpWatch(taken, cluster.names)
    run("ip", "address", "add", f"{taken}/32", "dev", "lan")
    with watch.running():
        result = project.compose("up", "--wait", "--wait-timeout=90", check=False)
    assert result.returncode != 0
    assert taken in result.stderr
    assert (watch.holders, watch.announcers) == ([], set())

    run("ip", "address", "delete", f"{taken}/32", "dev", "lan")
    project.up()
    eventually("the free address", partial(answering_node, taken), cluster.first.name)


def test_service_on_the_lan_and_a_bridge(cluster):
    host, project = cluster.first, new_project(cluster, "both")
    fixed, only_free = "192.0.2.64", "192.0.2.65"
    lan = {
        **MACVLAN,
        "ipam": {"config": [{"subnet": SUBNET, "gateway": GATEWAY, "ip_range": f"{only_free}/32"}]},
    }
    web = server(
        "web",
        networks={"lan": {"ipv4_address": fixed}, "default": None},
        ports=["8085:80", {"published": 8086, "target": 80, "mode": "host"}],
    )
    project.define(
        {"web": web, "tool": service(networks=["lan"], profiles=["tools"])}, networks={"lan": lan}
    )
    project.up()

    def client_at(address):
        return run("busybox", "wget", "-qO-", f"http://{address}/cgi-bin/peer", timeout=5).stdout

    for address in (fixed, f"{host.address}:8085", f"{host.address}:8086"):
        eventually(f"the client at {address}", lambda at=address: GATEWAY in client_at(at), True)

    revision = summary(host, project)["revision"]
    assert project.error("compose", "up", "-d", "--scale", "web=2")
    assert summary(host, project)["revision"] == revision

    # The second run needs the address of the first.
    for _ in range(2):
        assert only_free in project.compose("run", "--rm", "-T", "tool", "ip", "address").stdout


def test_failed_trial_keeps_the_writes_of_lan_clients(cluster):
    address, project = "192.0.2.70", new_project(cluster, "guarded")

    def define(script, **keys):
        networks = {"lan": {"ipv4_address": address}}
        app = service(script, volumes=["data:/data"], networks=networks, **keys)
        project.define({"app": app}, volumes={"data": None}, networks={"lan": MACVLAN})

    define("httpd -h /data", restart="always")
    project.up("--copies=2")
    # It stores one request, and then ends for good.
    define("nc -l -p 81 -e sh -c 'echo late >/data/index.html; sync'; exit 1", restart="no")
    with ThreadPoolExecutor(1) as pool:
        error = pool.submit(project.error, "compose", "up", "-d", "--guard", "--trial=10m")
        request = partial(run, "busybox", "nc", "-w1", address, "81")
        wait_until("the new release", lambda: error.done() or request(), TIMEOUT)
    assert error.result()["code"] == "update_rejected"
    eventually("the stored request", partial(http_get, address, 80), "late")


def test_only_admins_manage_lan_networks(cluster):
    host, deployer = cluster.first, Agent(cluster.first.binary, cluster.scratch / "deployer")
    authority = cluster.write("deployer", {"ca.pem": host.cli("token", "ca").stdout}) / "ca.pem"
    token = host.cli("-q", "token", "create", "--role", "deployer").stdout
    api = f"https://{host.address}:{API_PORT}"
    del deployer.env["STARLING_SOCKET"]
    deployer.cli("context", "add", "ci", api, "--ca", authority, "--token-file", "-", stdin=token)
    command = partial(deployer.cli, "--context=ci", "--json")
    create = ["network", "create", "--driver=macvlan", f"--subnet={SUBNET}", "lan"]

    command("network", "create", "plain")
    command("network", "rm", "plain")
    assert error_of(command(*create, check=False))["code"] == "forbidden"
    host.cli(*create)
    for refused in (["network", "rm", "lan"], ["run", "-d", "--network=lan", "busybox"]):
        assert error_of(command(*refused, check=False))["code"] == "forbidden"
