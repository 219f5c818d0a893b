"""A job stays with its host paths, and never starts on another node's empty directory."""

import pytest

from ..common import wait_until
from ..kubernetes.kubectl import IDLE, manifest, mounts, stays, template, workload
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    daemon,
    eventually,
    expect_error,
    expect_running,
    start_service,
)
from .steps import expect_everywhere, expect_output, expect_rows, on

QUICK = "--update-monitor=100ms"


def directory(host, name):
    """Return a path that only this host has, with the file `rows`."""
    path = host.disk / name
    host.path(path).mkdir(parents=True, exist_ok=True)
    (host.path(path) / "rows").write_text("old\n")
    return path


def test_job_stays_where_it_was_submitted(cluster):
    n1, n2, n3 = cluster.hosts
    source = directory(n2, "db")
    job = f"""
        [db]
        image = "{BUSYBOX}"
        pull = "never"
        replicas = 3
        update-monitor = "100ms"
        command = {daemon()!r}
        volume = ["{source}:/data:ro"]
    """
    file = cluster.write("jobs", {"jobs.toml": job}) / "jobs.toml"
    n2.cli("deploy", file)
    expect_running(cluster, "db", n2, n2, n2)
    assert "unchanged" in n1.cli("deploy", file).stdout
    n3.cli("update", "db", "-e", "VERSION=2", "--replicas=1")
    expect_running(cluster, "db", n2)
    expect_output(n1, "db", "echo $VERSION; cat /data/rows", "2 old")

    # Neither a new path nor a new node gets an empty directory.
    expect_error(n1, "no_such_path", "update", "db", "-v", f"{directory(n1, 'more')}:/more")
    expect_error(n1, "no_such_path", "update", "db", *on(n3))
    # An empty namesake attracts nothing.
    n1.path(source).mkdir()
    n1.cli("stop", "db")
    n1.cli("deploy", file)
    expect_running(cluster, "db", n2, n2, n2)

    n2.cli(*RUN, "-d", "--name=report", "--cron=@never", "-v", f"{source}:/d", BUSYBOX, "ls", "/d")
    expect_everywhere(cluster, "report", "jobs")
    assert n1.cli("dispatch", "report").stdout == "rows\n"

    with cluster.cordoned(n2):
        start_service(cluster, "late", "-v", f"{source}:/data", through=n2)
        eventually("the reason", lambda: str(source) in n2.items("ps", "late")[0]["detail"], True)
        n2.cli("run", "-d", "--name=root", "--replicas=1", "--rootfs", source, "--", "true")
        eventually("the root", lambda: str(source) in n2.items("ps", "root")[0]["detail"], True)
        n2.cli("stop", "root")
    expect_running(cluster, "late", n2)


def test_added_mount_refers_to_the_node_of_the_update(cluster):
    n1, _, n3 = cluster.hosts
    with cluster.cordoned(n3):
        start_service(cluster, "db", QUICK)
        expect_output(n1, "db", "echo up", "up")
    expect_everywhere(cluster, "db", "jobs")
    n3.cli("update", "db", "-v", f"{directory(n3, 'added')}:/data", "-v", f"{n3.disk}/new:/new")
    expect_running(cluster, "db", n3)
    expect_rows(cluster)


def test_constrained_job_finds_the_node_with_its_path(cluster):
    n1, n2, n3 = cluster.hosts
    source = directory(n3, "selected")
    others = "--constraint=node.hostname!=n1"
    start_service(cluster, "db", "-v", f"{source}:/data", others, replicas=2)
    expect_running(cluster, "db", n3, n3)
    expect_rows(cluster, task="db.1")
    assert not n2.path(source).exists()

    flags = ["-d", "--name=all", "--global", others, "-v", f"{n3.disk}/global:/data"]
    n1.cli(*RUN, *flags, BUSYBOX, *daemon())
    expect_running(cluster, "all", n2, n3)


def test_new_replicas_use_empty_directories_only_if_the_submitter_has_no_data(cluster):
    n1, n2, n3 = cluster.hosts
    anywhere = "--constraint=node.platform.os==linux"
    source = directory(n1, "filled")
    prepared = source.with_name("prepared")
    for host in cluster.hosts:
        host.path(source).mkdir(parents=True, exist_ok=True)
        host.path(prepared).mkdir(exist_ok=True)
    start_service(cluster, "db", "-v", f"{source}:/data", anywhere, replicas=2)
    start_service(cluster, "shard", "-v", f"{prepared}:/data", anywhere, replicas=3)
    expect_running(cluster, "shard", n1, n2, n3)
    expect_running(cluster, "db", n1, n1)
    with cluster.cordoned(n1, n3):
        start_service(cluster, "single", "-v", f"{prepared}:/data", anywhere)
        expect_running(cluster, "single", n2)


def test_pods_use_the_node_that_accepted_their_object(cluster):
    n1, n2, n3 = cluster.hosts

    def pods(app, path, kind="", **spec):
        volume = {"name": "data", "hostPath": {"path": str(path), "type": kind}}
        return template(app, IDLE, mounts("data"), volumes=[volume], **spec)

    # One node creates the pods of all StatefulSets.
    for host in (n2, n3):
        name = f"set-{host.name}"
        cluster.kubectl(host).apply(workload("StatefulSet", pods(name, directory(host, name))))
        expect_running(cluster, f"{name}-0", host)

    waiting = pods("waiting", directory(n2, "waiting"))
    waiting["spec"]["containers"][0]["envFrom"] = [{"configMapRef": {"name": "late"}}]
    cluster.kubectl(n2).apply(workload("Deployment", waiting))
    cluster.kubectl(n3).apply(manifest("ConfigMap", "late", data={"A": "1"}))
    expect_running(cluster, "waiting", n2)

    asked = pods("asked", n3.disk / "asked", "DirectoryOrCreate", nodeName=n3.name)
    cluster.kubectl(n1).apply(workload("Deployment", asked))
    expect_running(cluster, "asked", n3)


@pytest.mark.destroys_cluster
def test_moved_replica_does_not_start_on_an_empty_directory(cluster):
    n1, n2, n3 = cluster.hosts
    source = directory(n3, "left")
    start_service(cluster, "db", "-v", f"{source}:/data", "--constraint=node.hostname!=n1")
    expect_running(cluster, "db", n3)
    created = n3.disk / "created"
    volume = {"name": "data", "hostPath": {"path": str(created), "type": "DirectoryOrCreate"}}
    linux = {"kubernetes.io/os": "linux"}
    pods = template("pods", IDLE, mounts("data"), volumes=[volume], nodeSelector=linux)
    with cluster.cordoned(n1, n2):
        cluster.kubectl(n1).apply(workload("Deployment", pods))
        expect_running(cluster, "pods", n3)
        members = template("set", IDLE, mounts("data"), volumes=[volume], nodeSelector=linux)
        cluster.kubectl(n1).apply(workload("StatefulSet", members))
        expect_running(cluster, "set-0", n3)
    n2.path(source).mkdir(parents=True)
    n3.power_off()

    def is_refused(job, why):
        return any(why in task["detail"] for task in n1.items("ps", "-a", job))

    wait_until("the refusal", lambda: is_refused("db", f"{source} is empty"), TIMEOUT)
    wait_until("the pod's refusal", lambda: is_refused("pods", str(created)), TIMEOUT)
    cluster.kubectl(n1)("delete", "pod/set-0", "--force")
    wait_until("the member's refusal", lambda: is_refused("set-0", str(created)), TIMEOUT)
    assert n1.running_on("db") == n1.running_on("pods") == n1.running_on("set-0") == []
    n1.cli("node", "rm", "n3")
    stays("the tasks after `node rm`", lambda: n1.running_on("db") + n1.running_on("pods"), [], 6)
    (n2.path(source) / "rows").write_text("old\n")
    expect_running(cluster, "db", n2)
    expect_rows(cluster)
