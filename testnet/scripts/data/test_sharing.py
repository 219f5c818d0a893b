"""Which tasks share a copy follows from what was declared and written, not from a first mount."""

import json

import pytest

from ..common import image_name, wait_until
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    daemon,
    eventually,
    expect_copies,
    expect_running,
    expect_waiting,
    record,
    run_batch,
    start_service,
)
from .steps import (
    MOUNT,
    claim,
    expect_rows,
    project,
    workload,
)


def test_global_service_does_not_unpin_a_database(cluster):
    """Each volume and its jobs are named after the mode in which the global service mounts it."""
    n1, n2, n3 = cluster.hosts
    modes = ("ro", "rw")
    for mode in modes:
        flags = ["-d", f"--name=agent-{mode}", "--global", "-v", f"ledger-{mode}:/data:{mode}"]
        n1.cli(*RUN, *flags, BUSYBOX, *daemon())
        expect_running(cluster, f"agent-{mode}", *cluster.hosts)
    with cluster.cordoned(n1, n3):
        for mode in modes:
            mount = ["-v", f"ledger-{mode}:/data"]
            start_service(cluster, f"db-{mode}", *mount, "--update-monitor", "100ms")
        for mode in modes:
            expect_running(cluster, f"db-{mode}", n2)
            n1.cli("exec", f"db-{mode}", "sh", "-ec", record("rows", "old"))
    with cluster.cordoned(n2):
        for mode in modes:
            start_service(cluster, f"reader-{mode}", "-v", f"ledger-{mode}:/data:ro")
            expect_waiting(cluster, f"reader-{mode}", f"ledger-{mode}")
    for mode in modes:
        expect_rows(cluster, task=f"reader-{mode}")
        n1.cli("rm", f"agent-{mode}", f"reader-{mode}")
    n1.cli("volume", "rm", "ledger-rw", "--node", "n3")
    with cluster.cordoned(n1):
        n1.cli("node", "drain", "n2", "--move-volumes")
        for mode in modes:
            expect_running(cluster, f"db-{mode}", n3)
    for mode in modes:
        expect_rows(cluster, task=f"db-{mode}")


def test_readers_that_start_first_see_what_is_written_later(cluster):
    start_service(cluster, "web", "-v", "ledger:/data:ro", replicas=3)
    eventually("the replicas", lambda: len(cluster.first.running_on("web")), 3)
    run_batch(cluster, record("rows", "old"), *MOUNT)
    for index in (1, 2, 3):
        expect_rows(cluster, task=f"web.{index}")


@pytest.mark.parametrize("mode", ["ro", "rw"])
def test_replicas_get_their_own_copies_after_a_batch_job(cluster, mode):
    run_batch(cluster, "ls /data", "-v", f"ledger:/data:{mode}")
    start_service(cluster, "db", *MOUNT, "--replicas-max-per-node", "1", replicas=3)
    expect_running(cluster, "db", *cluster.hosts)
    expect_copies(cluster, "ledger", ["n1 current", "n2 current", "n3 current"])


def test_created_volume_is_shared_by_the_first_service(cluster):
    cluster.first.cli("volume", "create", "ledger")
    start_service(cluster, "db", *MOUNT, on_start=record("rows", "row"), replicas=3)
    expect_rows(cluster, "row row row", "db.3")
    assert len(cluster.volumes()["ledger"]["copies"]) == 1


@pytest.mark.parametrize("first", ["Deployment", "DaemonSet"])
def test_claim_is_one_volume(cluster, first):
    kubectl = cluster.kubectl()
    kubectl.apply(claim("uploads"))
    if first == "DaemonSet":
        kubectl.apply(workload(first, "agent", "uploads"))
        wait_until("a pod to run", lambda: cluster.first.running_on("agent"), TIMEOUT)
    kubectl.apply(workload("Deployment", "web", "uploads", replicas=3))
    pods = [pod["metadata"]["name"] for pod in kubectl.ready_pods("web", 3)]
    kubectl("exec", pods[0], "--", "touch", "/data/photo")
    assert [kubectl("exec", pod, "--", "ls", "/data") for pod in pods] == ["photo\n"] * 3
    assert len(cluster.volumes()["uploads"]["copies"]) == 1


def test_recreated_container_keeps_its_anonymous_volumes(cluster):
    docker = cluster.docker()

    def compose(version, *args):
        service = {
            "image": image_name("stateful"),
            "command": daemon(),
            "environment": {"VERSION": version},
            "volumes": ["/extra", "named:/named"],
        }
        text = json.dumps({"services": {"db": service}, "volumes": {"named": {}}})
        directory = cluster.write("recreated", {"compose.yaml": text})
        return docker.cli("compose", *args, cwd=directory).stdout

    compose(1, "up", "-d")
    compose(1, "exec", "db", "sh", "-c", "echo old | tee /data/rows /extra/rows")
    for version in (2, 3):
        compose(version, "up", "-d")
        docker.cli("volume", "prune", "-af")
        cluster.first.cli("volume", "prune", "--force", "--all", "--all-nodes")
        assert compose(version, "exec", "db", "cat", "/data/rows", "/extra/rows") == "old\nold\n"
    for mount in docker.inspect("container", "recreated-db-1")["Mounts"]:
        assert docker.inspect("volume", mount["Name"])["Name"] == mount["Name"]
    compose(3, "up", "-d", "--force-recreate", "--renew-anon-volumes")
    assert compose(3, "exec", "db", "ls", "/data") == ""
    compose(3, "down", "-v")
    docker.cli("volume", "prune", "-f")
    eventually("all volumes to be deleted", cluster.volumes, {})


def test_replicas_share_a_compose_volume(cluster):
    web = {
        "restart": "always",
        "volumes": ["files:/data"],
        "command": daemon(record("rows", "row")),
    }
    compose = project(cluster, "wiki", {"web": web}, {}, volumes={"files": {}})
    compose("up", "-d", "--scale", "web=3")
    expect_rows(cluster, "row row row", "wiki-web.3")
