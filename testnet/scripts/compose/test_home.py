"""A project's home node: what runs there, what fails over, and how much fits."""

import pytest

from ..cluster import Cluster
from ..common import expect
from .steps import (
    CLIENTS,
    cut_power,
    eventually,
    home_project,
    http_get,
    job_names,
    new_project,
    remote_project,
    server,
    service,
)


@pytest.mark.parametrize("client", CLIENTS)
def test_home_outlives_down(cluster: Cluster, client: str) -> None:
    _, n2, n3 = cluster.hosts
    project, other = (new_project(cluster, f"home-{client}", host) for host in (n2, n3))
    services = {
        "once": service(),
        "always": service(restart="always"),
        "db": service(volumes=["db:/db"]),
    }
    project.define(services, volumes={"db": None})
    project.through(client, "up", "-d")
    expect("nodes", project.nodes(), {name: ["n2"] for name in services})
    copies = cluster.volumes(n2)[f"{project.name}_db"]["copies"]
    expect("nodes of the volume", [copy["node"] for copy in copies], ["n2"])
    project.through(client, "down")
    eventually("tasks seen by n3", lambda: n3.listed("tasks"), [])

    project.write({"data/file": "home"})
    other.write({"data/file": "other"})
    services["db"]["volumes"].append("./data:/data")
    other.define(services, volumes={"db": None})
    other.up()
    expect("nodes after up on n3", other.nodes(), {name: ["n2"] for name in services})
    expect("the relative path", other.sh("db", "cat /data/file"), "home")


def test_a_new_volume_joins_the_anonymous_ones_of_its_service(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    project = new_project(cluster, "joined")
    db = service(restart="always", volumes=["/anonymous", "db:/db"])
    project.define({"db": db}, volumes={"db": None})
    project.up()
    project.sh("db", "echo kept >/anonymous/row")
    project.compose("down")
    n1.cli("volume", "rm", "joined_db")
    (anonymous,) = cluster.volumes()
    n1.cli("volume", "move", anonymous, n2.name)
    project.up()
    assert (project.nodes(), project.sh("db", "cat /anonymous/row")) == ({"db": ["n2"]}, "kept")


def test_move_home(cluster: Cluster) -> None:
    old, new = (new_project(cluster, "moved", host) for host in cluster.hosts[:2])
    for project in (old, new):
        project.write({"data/file": project.client.name})
        project.define({"a": service(volumes=["./data:/data"]), "b": service(restart="always")})
    old.up()
    new.up("--move-home")
    expect("nodes", new.nodes(), {"a": ["n2"], "b": ["n2"]})
    expect("the relative path", new.sh("a", "cat /data/file"), "n2")
    expect("changes from the old home", old.up(), [])


@pytest.mark.breadth
def test_deploy_spreads(cluster: Cluster) -> None:
    project = new_project(cluster, "spread")
    deploys = {
        "one": {"replicas": 1},
        "three": {"replicas": 3},
        "global": {"mode": "global"},
        "placed": {"placement": {"constraints": ["node.hostname==n3"]}},
    }
    project.define({name: service(deploy=deploy) for name, deploy in deploys.items()})
    project.up()
    nodes = project.nodes()
    assert len(set(nodes.pop("three"))) > 1
    expect("nodes", nodes, {"one": ["n1"], "global": ["n1", "n2", "n3"], "placed": ["n3"]})


def test_a_path_is_seeded_where_its_service_may_run(cluster: Cluster) -> None:
    project = remote_project(cluster, "branch")
    hosts = {f"on-{host.name}": host for host in cluster.hosts[1:]}
    project.write({f"{name}/rows": name for name in hosts})
    project.define(
        {name: service(on=it, volumes=[f"./{name}:/data"]) for name, it in hosts.items()}
    )
    project.up()
    assert project.nodes() == {name: [host.name] for name, host in hosts.items()}
    assert [project.sh(name, "cat /data/rows") for name in hosts] == list(hosts)


def test_a_global_service_that_a_node_refuses_starts_nothing(cluster: Cluster) -> None:
    project = new_project(cluster, "metrics")
    exporter = service(volumes=["/:/host:ro"], deploy={"mode": "global"})
    project.define({"store": service(), "exporter": exporter})
    assert project.error("compose", "up", "-d")["code"] == "unschedulable"
    assert job_names(cluster) == []

    exporter["deploy"]["placement"] = {"constraints": ["node.hostname==n1"]}
    project.define({"store": service(), "exporter": exporter})
    project.up()
    assert project.nodes() == {"store": ["n1"], "exporter": ["n1"]}


def test_power_cut_of_the_home(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    project, other = (home_project(cluster, "outage", host) for host in (n3, n1))
    project.write({"site/page": "shipped", "site/standby": "", "large/file": "x" * (65 << 20)})
    pinned = {
        "writable": {"volumes": ["./data:/data"]},
        "absolute": {"volumes": [f"{cluster.write('library', {'book': ''})}:/library:ro"]},
        "missing": {"volumes": ["./missing:/missing:ro"]},
        "large": {"volumes": ["./large:/large:ro"]},
        "in-place": {"volumes": ["./site:/site:ro"]},
        "device": {"devices": ["/dev/null:/dev/sink"]},
        "network": {"network_mode": "host"},
        "address": {"ports": [f"{n3.address}:8010:80"]},
        "single": {},
    }
    replace = {"x-starling": {"on-loss": "replace"}}
    free = {"plain": {}, "site": {"volumes": ["./site:/site:ro"], **replace}}
    services = {name: service(restart="always", **keys) for name, keys in (pinned | free).items()}
    services["plain"] = server("plain", restart="always", ports=["8011:80"])
    # These ask for failover, so only what they use can keep them at home.
    for name in ("plain", "writable", "absolute", "device", "network", "address"):
        services[name]["deploy"]["replicas"] = 1
    services["once"] = service("echo run >>/data/runs", volumes=["./data:/data"])
    services["once-anywhere"] = service()
    for name in ("doomed", "stuck"):
        services[name] = service(restart="always", volumes=["./data:/data"])
    services["scaled"] = service(restart="always")
    for checkout in (project, other):
        checkout.define(services)
    project.up()
    eventually("nodes", other.nodes, {name: ["n3"] for name in services})
    project.write({"site/page": "live"})
    expect("the page in place", project.sh("in-place", "cat /site/page"), "live")
    expect("the page at home", project.sh("site", "cat /site/page"), "shipped")

    def running_on(*names: str) -> set[str]:
        return {name for name, nodes in other.nodes().items() if set(nodes) & set(names)}

    eventually("a standby copy", lambda: bool(n1.find("standby") or n2.find("standby")), True)
    cut_power(n3)
    eventually("services that fail over", lambda: running_on("n1", "n2"), set(free))
    expect("the page elsewhere", other.sh("site", "cat /site/page"), "shipped")
    (site,) = (task for task in other.tasks()["site"] if task["node_name"] != "n3")
    expect("shipped targets", site["shipped"], ["/site"])
    eventually("the published port", lambda: http_get(n1.address, 8011), "plain")
    assert "n3" in str(other.error("compose", "up", "-d", "writable"))
    for command in ("stop", "down"):
        expect(command, other.error("compose", command)["code"], "home_unreachable")
    for command in ("stop", "rm", "rm"):
        expect(command, other.error(command, f"{project.name}-doomed")["code"], "may_still_run")
    expect("scale", other.error("scale", f"{project.name}-scaled=0")["code"], "may_still_run")
    assert "may still run" in other.through("docker", "kill", "stuck", check=False).stderr
    docker = cluster.docker()
    stuck = docker.output("ps", "-aq", "--filter", "label=com.docker.compose.service=stuck")
    for command in (["stop"], ["stop"], ["rm", "-f"], ["rm", "-f"]):
        refused = docker.cli(*command, stuck, check=False)
        assert refused.returncode and "n3" in refused.stderr

    cluster.recover()
    eventually("services back at home", lambda: running_on("n3") - set(free), set(pinned))
    eventually("the granted path", lambda: project.sh("writable", "cat /data/runs"), "run")
    expect("running services", running_on(*cluster.names), {*pinned, *free})
    project.up("once")
    eventually("runs after up", lambda: project.sh("once", "cat /data/runs"), "run\nrun")


@pytest.mark.breadth
def test_sixty_idle_services_fit_on_two_cores(cluster: Cluster) -> None:
    project = new_project(cluster, "sixty")
    kinds = [
        service(),
        service(restart="always", cpus=1.5, mem_limit="2g"),
        service(deploy={"resources": {"limits": {"cpus": "2", "memory": "3g"}}}),
    ]
    services = {f"s{index}": kinds[index % len(kinds)] for index in range(60)}
    project.define(services)
    project.compose("up", "-d")
    expect("nodes", project.nodes(), {name: ["n1"] for name in services})
    limit = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes"
    expect("a memory limit", project.sh("s1", limit), str(2 << 30))
