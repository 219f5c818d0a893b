"""Contexts, listener changes, drains, the removal of schedules, and host usage."""

import shutil
from functools import partial
from pathlib import Path

import pytest

from ..common import Agent, expect, run, wait_until
from ..frameworks.wire import request
from ..network.steps import CURL, save_authority
from ..volumes.steps import BUSYBOX, RUN, TIMEOUT, eventually, expect_error, start_service
from .steps import (
    HTTPS_PORT,
    api,
    create_token,
    on,
    port_held,
    start_ready,
    wait_for_no_problem,
    wait_for_problem,
    wait_until_ready,
)

pytestmark = pytest.mark.breadth

MARATHON_PORT = 8080
TAKEN_PORT = 8081
DEFAULT_HTTP_PORT = 7829
KUBE_PORT = 6443
CURL_CANNOT_CONNECT = 7


def laptop(cluster, name):
    """Return a client without an agent, and without variables that name one."""
    client = Agent(cluster.first.binary, cluster.scratch / name)
    # The machine may have an agent of its own at the default paths.
    hide = 'for it in /run /var/lib; do mount -t tmpfs tmpfs $it; done; exec "$@"'
    client.prefix = ["unshare", "--mount", "sh", "-ec", hide, "sh"]
    client.env = {"HOME": client.env["HOME"]}
    return client


def log_in(client, host, name):
    client.cli("login", host.cli("invite", "--operator", "-q").stdout.strip(), "--name", name)


def test_context_falls_back_to_another_member(cluster):
    n1, n2, _ = cluster.hosts
    client = laptop(cluster, "laptop")
    log_in(client, n1, "site")
    assert client.json("status")["name"] == "n1"
    assert client.json("--peer", n2.address, "status")["name"] == "n2"
    n1.power_off()
    assert client.json("status")["name"] in ("n2", "n3")
    client.cli(*RUN, "-d", "--name", "remote", BUSYBOX, "true")
    eventually(
        "the jobs", lambda: [job["name"] for job in n2.listed("jobs", all="true")], ["remote"]
    )


def test_login_of_a_released_client_keeps_working(cluster):
    """Released clients keep one login, in the plain file operator.json."""
    n1, client = cluster.first, laptop(cluster, "upgraded")
    log_in(client, n1, "site")
    directory = Path(client.env["HOME"], ".config/starling")
    (directory / "contexts/site.json").replace(directory / "operator.json")
    assert client.json("--peer", n1.address, "status")["name"] == "n1"
    [released] = {item["name"] for item in client.items("context", "ls")} - {"local"}
    log_in(client, n1, "second")
    assert client.json("--context", released, "status")["cluster"] == n1.json("status")["cluster"]


@pytest.mark.destroys_cluster
def test_contexts_select_a_cluster(cluster):
    n1 = cluster.first
    client = laptop(cluster, "two-clusters")
    with Agent(n1.binary, cluster.scratch / "lab", "lab") as lab:
        log_in(client, n1, "site")
        log_in(client, lab, "lab")
        site_id, lab_id = (agent.json("status")["cluster"] for agent in (n1, lab))

        def selected(*flags):
            return client.json(*flags, "status")["cluster"]

        assert {"site", "lab"} <= {item["name"] for item in client.items("context", "ls")}
        assert (selected(), selected("--context", "site")) == (lab_id, site_id)
        client.cli("context", "use", "site")
        assert (selected(), selected("--socket", lab.socket)) == (site_id, lab_id)
        client.env["STARLING_CONTEXT"] = "lab"
        assert selected() == lab_id
        del client.env["STARLING_CONTEXT"]
        client.cli("context", "rm", "lab")
        assert client.cli("--context", "lab", "status", check=False).returncode != 0
        assert selected() == site_id


@pytest.mark.destroys_cluster
def test_up_applies_a_listener_to_a_running_agent(cluster):
    n2 = cluster.hosts[1]
    start_service(cluster, "web", *on(n2), on_start="cat /proc/sys/kernel/random/uuid")
    first_start = wait_until("the task", lambda: n2.cli("logs", "web").stdout, TIMEOUT)
    address = f"{n2.address}:{MARATHON_PORT}"

    n2.cli("up", f"--marathon-listen={address}")
    request(address, "GET", "/ping").expect("the new listener", 200)
    status = n2.json("status")
    assert status["listeners"].keys() >= {"http", "marathon"}
    n2.cli("up", f"--marathon-listen={address}")
    assert n2.read("status")["pid"] == status["pid"]

    with port_held(n2, TAKEN_PORT):
        result = n2.cli("up", f"--marathon-listen={n2.address}:{TAKEN_PORT}", check=False)
        assert result.returncode != 0 and str(TAKEN_PORT) in result.stderr
        assert n2.json("status")["listeners"] == status["listeners"]
        request(address, "GET", "/ping").expect("the old listener", 200)
        # The rejected address is not saved.
        n2.cli("down")
        n2.cli("up")
        assert n2.json("status")["listeners"] == status["listeners"]

    n2.cli("up", "--marathon-listen=off")
    assert not n2.json("status")["listeners"].get("marathon")
    wait_until_ready(n2, "web")
    assert n2.cli("logs", "web").stdout == first_start


def listener_probe(cluster):
    """Return a function that names the hosts that serve a path over HTTPS on a port."""
    curl = [*CURL, "--cacert", save_authority(cluster)]
    curl += ["--oauth2-bearer", create_token(cluster.first, "viewer")]

    def serves(host, port, path):
        result = run(*curl, f"https://{host.address}:{port}{path}", check=False)
        expect(result.stderr, result.returncode in (0, CURL_CANNOT_CONNECT), True)
        return result.returncode == 0

    return lambda port, path: {host.name for host in cluster.hosts if serves(host, port, path)}


def test_listeners_follow_the_cluster_unless_a_node_overrides_them(cluster):
    _, n2, n3 = cluster.hosts
    # This drops the --http-listen that each host of the suite has.
    n2.cli("up", "--cluster-listeners=true")
    serving = listener_probe(cluster)
    http = partial(serving, DEFAULT_HTTP_PORT, "/v1/status")
    kube = partial(serving, KUBE_PORT, "/api/v1/namespaces/default/pods")
    pids = [host.read("status")["pid"] for host in cluster.hosts]

    cluster.configure_nodes("--http-listen=0.0.0.0", "--kube-listen=0.0.0.0")
    eventually("the Kubernetes listeners", kube, cluster.names)
    eventually("the cluster's HTTPS listeners", http, {"n2"})
    assert [host.read("status")["pid"] for host in cluster.hosts] == pids

    n3.cli("up", "--cluster-listeners=false")
    cluster.recover()
    assert kube() == {"n1", "n2"}

    cluster.configure_nodes("--http-listen=off", "--kube-listen=off")
    eventually("the open listeners", lambda: http() | kube(), set())
    assert serving(HTTPS_PORT, "/v1/status") == {"n1", "n3"}
    assert [host.read("status")["pid"] for host in cluster.hosts[:2]] == pids[:2]
    for host in (n2, n3):
        host.cli("up", "--cluster-listeners=true", *host.flags)


def test_cluster_listener_on_a_port_in_use(cluster):
    n1, n2, _ = cluster.hosts
    start_service(cluster, "shop", "-p", f"published={TAKEN_PORT},target=80,mode=ingress")
    expect_error(n1, "port_taken", "cluster", "configure", f"--kube-listen=0.0.0.0:{TAKEN_PORT}")
    assert "nodes" not in n1.read("settings")

    kube = partial(listener_probe(cluster), KUBE_PORT, "/version")
    with port_held(n2, KUBE_PORT):
        cluster.configure_nodes("--kube-listen=0.0.0.0")
        problem = wait_for_problem(n1, "requirement_missing", n2.name)
        assert str(KUBE_PORT) in problem["cause"] and "--kube-listen" in problem["hint"]
    eventually("the listeners", kube, cluster.names)
    wait_for_no_problem(n1, n2.name)
    cluster.configure_nodes("--kube-listen=off")


def test_drain_waits_for_ready_replacements(cluster):
    n1, n2, n3 = cluster.hosts
    ready = ["--ready-cmd", "test -e /tmp/ready", "--ready-interval", "200ms"]
    with cluster.cordoned(n1, n3):
        start_service(cluster, "web", *ready, on_start="sleep 2; touch /tmp/ready", replicas=2)
        start_ready(cluster, "database", "-v", "rows:/data")
        wait_until_ready(n1, "web", 2)
    assert n1.running_on("web") == ["n2", "n2"]

    result = n1.cli("node", "drain", "n2", "--wait", check=False)
    # The database stays with its volume, so the host is not safe to turn off.
    assert result.returncode == 1
    assert n1.json("inspect", "web")[0]["ready"] == 2
    assert "n2" not in n1.running_on("web")
    assert n2.running_on("database") == ["n2"]
    output = result.stdout + result.stderr
    assert "web" in output and "database" in output


def test_removing_a_schedule_removes_its_runs(cluster):
    n1, n2, _ = cluster.hosts
    n1.cli(*RUN, "-d", "--name", "tick", "--cron", "* * * * * *", BUSYBOX, "true")
    n1.cli(*RUN, "-d", "--name", "tick-tock", BUSYBOX, "true")

    def names(host):
        return [job["name"] for job in host.listed("jobs", all="true")]

    wait_until("three runs", lambda: len(names(n2)) >= 5, TIMEOUT, interval=0.2)
    n2.cli("stop", "tick")
    eventually("the last run to finish", lambda: n2.read("status")["jobs_live"], 0)
    assert len(names(n2)) >= 5
    n2.cli("rm", "tick")
    for host in cluster.hosts:
        eventually(f"the jobs on {host.name}", lambda host=host: names(host), ["tick-tock"])


def test_usage_is_measured_on_each_reachable_host(cluster):
    n1, n2, n3 = cluster.hosts
    viewer = create_token(n1, "viewer")

    def usage():
        items = api(n1, "GET /v1/usage", token=viewer).json()["items"]
        return {item["name"]: item for item in items}

    before = usage()
    assert before.keys() == cluster.names
    for host in cluster.hosts:
        item = before[host.name]
        assert item["node"] == host.json("status")["node"]
        assert 0 <= item["cpu_used_milli"] <= item["cpu_milli"]
        assert 0 < item["memory_used_bytes"] < item["memory_bytes"]
        assert item["disk_bytes"] == pytest.approx(
            shutil.disk_usage(host.path(host.disk)).total, rel=0.05
        )

    filler = n2.path(n2.disk / "filler")
    run("fallocate", "--length", "200M", filler)

    def grown():
        used = usage()
        return {
            it
            for it in used
            if used[it]["disk_used_bytes"] - before[it]["disk_used_bytes"] > 150 << 20
        }

    eventually("the hosts whose disk usage grew", grown, {"n2"})
    filler.unlink()
    n3.cli("down")
    eventually("the hosts", lambda: set(usage()), {"n1", "n2"})
    confined = create_token(n1, "viewer", "--namespace=team")
    api(n1, "GET /v1/usage", token=confined).expect("usage for a confined token", 403)
