"""A project loses its home node, and `node impact` predicts the result."""

import pytest

from ..backups.machines import destroy
from ..common import run, wait_until
from ..compose.steps import eventually, home_project, http_get, server, service
from .steps import (
    TIMEOUT,
    append,
    contents,
    project_volume,
    running,
    summary,
    wait_for_services,
    wait_for_verdict,
    without_checkout,
)

FIXED_ADDRESS = "172.29.0.10"
MOUNTS = [
    "named:/named",
    "/anonymous",
    "./data:/relative",
    "./missing:/missing",
    "./state.txt:/state.txt",
    "./app.conf:/app.conf:ro",
    "/etc/localtime:/etc/localtime:ro",
]
# The image declares /data.
FILES = [f"/{name}/rows" for name in ("named", "anonymous", "relative", "missing", "data")]
FILES.append("/state.txt")
RETURNING = {"db", "app", "loopback", "fixed", "host"}


def start_surviving_project(cluster):
    project = home_project(cluster, "whole")
    project.write({"data/rows": "", "state.txt": "", "app.conf": "old"})
    ready = {"test": ["CMD", "test", "-e", "/dev/shm/ready"], "interval": "300ms", "retries": 200}
    slow_start = "sleep 2; echo db >>/named/starts; touch /dev/shm/ready"
    services = {
        "db": service(slow_start, image="stateful", volumes=MOUNTS, healthcheck=ready),
        "app": service(
            "echo app >>/named/starts",
            restart="always",
            volumes=["named:/named", "./data:/view:ro"],
            depends_on={"db": {"condition": "service_healthy"}},
        ),
        "loopback": server("loopback", ports=["127.0.0.1:8020:80"]),
        "fixed": server("fixed", networks={"default": {"ipv4_address": FIXED_ADDRESS}}),
        "host": service("cd /tmp; echo host >index.html; httpd -p 8021", network_mode="host"),
        "finished": service("echo run >>/named/runs; exit", volumes=["named:/named"]),
        "stopped": service(restart="always"),
    }
    network = {"ipam": {"config": [{"subnet": "172.29.0.0/24"}]}}
    project.define(services, volumes={"named": None}, networks={"default": network})
    project.compose("up", "-d", "--copies=2")
    project.compose("stop", "stopped")
    return project


def start_pinned_project(cluster):
    """Each service but `free` has a mount that stays outside the project's volume."""
    project = home_project(cluster, "pinned")
    opt_out = {"x-starling": {"copies": 1}}
    project.write({"media/film": ""})
    library = cluster.first.disk / "library"
    cluster.first.path(library).mkdir()
    mounts = {
        "free": "./data:/data",
        "volume": "cache:/data",
        "bind": {"type": "bind", "source": "./media", "target": "/data", **opt_out},
        "absolute": f"{library}:/data",
    }
    services = {name: service(restart="always", volumes=[mount]) for name, mount in mounts.items()}
    project.define(services, volumes={"cache": opt_out}, **{"x-starling": {"copies": 2}})
    project.up()
    return project


def start_plain_project(cluster):
    project = home_project(cluster, "plain")
    project.define({"db": service(restart="always", volumes=["db:/db"])}, volumes={"db": None})
    project.up()
    return project


def failover_problems(host):
    return [problem for problem in host.listed("problems") if problem["code"] == "no_failover"]


# The impact would also list the directories of earlier tests.
@pytest.mark.fresh_cluster
def test_loss_of_the_home_has_the_predicted_impact(cluster):
    home, observer, _ = cluster.hosts
    # The first project volume stays on the home, and a later one goes to a less loaded node.
    whole = start_surviving_project(cluster)
    plain, pinned = start_plain_project(cluster), start_pinned_project(cluster)
    home.cli("volume", "move", project_volume(cluster, pinned).name, home.name)
    wait_for_services(home, pinned, ["free", "volume", "bind", "absolute"])
    whole.write({"app.conf": "new"})
    whole.compose("restart", "db")
    eventually("starts", lambda: whole.sh("db", "grep -c db /named/starts"), "2")
    wait_for_services(home, whole, RETURNING)
    successor, pinned_successor = (
        project_volume(cluster, project).wait_healthy(home).replica for project in (whole, pinned)
    )

    for project in (plain, pinned, whole):
        wait_for_verdict(observer, project, survives=project is whole)
    assert [summary(observer, project)["copies"] for project in (pinned, whole)] == [2, 2]
    assert home.post("diff", plain.as_request())["verdict"]["survives"] is False
    [problem] = wait_until("no_failover", lambda: failover_problems(observer), TIMEOUT)
    assert pinned.name in problem["subject"]
    [impact] = observer.items("node", "impact", home.name)
    moves = {job["name"]: job["to"] for job in impact["jobs"] if job["outcome"] == "moves"}
    assert moves.pop("pinned-free") == pinned_successor.name
    assert moves == {f"whole-{name}": successor.name for name in RETURNING}
    stops = {job["name"] for job in impact["jobs"] if job["outcome"] == "stops" and job["reason"]}
    assert stops == {"plain-db", "pinned-volume", "pinned-bind", "pinned-absolute"}
    assert {(data["kind"], data["name"], data["backup"]) for data in impact["data"]} == {
        ("volume", "plain_db", None),
        ("volume", "pinned_cache", None),
        ("path", str(pinned.directory / "media"), None),
        ("path", str(home.disk / "library"), None),
    }

    whole.sh("db", "rm /named/starts")
    append(whole, "db", FILES, "kept")
    moved = without_checkout(successor, whole)
    destroy(home)

    wait_for_services(successor, whole, RETURNING)
    assert contents(moved, "db", FILES) == dict.fromkeys(FILES, "kept")
    assert moved.sh("db", "cat /app.conf") == "new"
    assert moved.sh("app", "cat /view/rows /named/runs").split() == ["kept", "run"]
    eventually("the order", lambda: moved.sh("db", "cat /named/starts").split(), ["db", "app"])
    curl = [*successor.prefix, "curl", "-sSm3", "127.0.0.1:8020"]
    eventually("the loopback port", lambda: run(*curl).stdout.strip(), "loopback")
    eventually("the fixed address", lambda: moved.sh("app", f"wget -qO- {FIXED_ADDRESS}"), "fixed")
    eventually("the host's network", lambda: http_get(successor.address, 8021), "host")
    wait_for_services(pinned_successor, pinned, ["free"])
    for host in cluster.powered:
        assert running(host, plain) == set()
        assert running(host, pinned) <= {"free"}
