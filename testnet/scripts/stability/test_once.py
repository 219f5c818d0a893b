"""Work that was declared once runs once, and a schedule that starts no runs is a problem."""

import json
import shutil
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from ..cluster import ALL_CLIENTS
from ..common import wait_until
from ..common.hosts import Host, partitioned, wait_for_members
from ..compose.steps import Project, error_of
from ..kubernetes.kubectl import manifest, pod, stays, template, workload
from ..operations.steps import on, wait_for_no_problem, wait_for_problem
from ..volumes.steps import BUSYBOX, eventually
from .steps import idle, is_lost, placing_on, sleepers, submit, wait_until_running


@pytest.fixture
def cluster_setup():
    return ALL_CLIENTS


def runs(host, schedule):
    """Return the runs that have had a task, by the node that ran them."""
    tasks = host.listed("tasks", all="true")
    return {
        (task["job_name"], task["node_name"])
        for task in tasks
        if task["job_name"].startswith(f"{schedule}-") and task["node_name"]
    }


def test_partition_repeats_nothing(cluster):
    n1, n2, n3 = cluster.hosts
    kubectl = cluster.kubectl(n1)
    submit(n1, "hung", idle(1000), "--cron=* * * * * *", *on(n1))

    def sleeper(number, **keys):
        command = ["sleep", str(number)]
        return {"image": BUSYBOX, "command": command, "init": True, "restart": "always", **keys}

    slow = ["--name=slow", "--replicas=1", "--stop-timeout=1", BUSYBOX]
    n1.cli("run", "-d", *slow, "sh", "-c", "trap '' TERM; sleep 1007")
    wait_until("the slow service", lambda: sleepers(cluster, 1007))
    n1.cli("scale", "slow=0")
    assert not sleepers(cluster, 1007)

    project = Project(n3, n3.disk / "shop")
    project.define({"billing": sleeper(1001), "web": sleeper(1002, deploy={"replicas": 1})})
    assert "--copies 2" in project.compose("up", "-d").stderr
    with placing_on(cluster, n3):
        for job, number, flags in (("once", 1003, []), ("again", 1004, ["--rerun=on-loss"])):
            submit(n1, job, idle(number), *flags)
            wait_until_running(cluster, job, n3)
        bare = pod(
            "bare",
            idle(1006),
            {"image": BUSYBOX},
            restartPolicy="Always",
            terminationGracePeriodSeconds=0,
        )
        kubectl.apply(bare)
        wait_until_running(cluster, "bare", n3)
        guest = bare | {"metadata": {"name": "guest", "namespace": "team"}}
        guest["spec"] = pod("guest", idle(1008), {"image": BUSYBOX})["spec"]
        kubectl("create", "namespace", "team")
        kubectl("apply", "--namespace=team", "-f", "-", stdin=json.dumps(guest))
        wait_until("the guest", lambda: sleepers(cluster, 1008))
    submit(n1, "tick", "true", "--cron=*/3 * * * * *")
    wait_until("a run", lambda: runs(n3, "tick"))

    def hosts(*numbers):
        return [len(sleepers(cluster, number)) for number in numbers]

    with partitioned(n3):
        eventually("what asked for it to be replaced", lambda: hosts(1002, 1004), [2, 2])
        wait_until("n3 to lose n1", lambda: is_lost(n3, n1))
        refusal = error_of(n3.cli("--json", "volume", "create", "photos", check=False))
        assert refusal["code"] == "no_majority"
        for host, job in ((n3, "upload"), (n1, "gallery")):
            submit(host, job, f"touch /data/{job}; {idle(1005)}", "--ack=local", "-v=photos:/data")
        connected = runs(n1, "tick")
        wait_until("the majority's runs", lambda: len(runs(n1, "tick") - connected) >= 2)
        assert hosts(1001, 1003, 1005, 1006) == [1, 1, 1, 1]
        assert "no run starts: too few nodes" in n3.cli("why", "tick").stdout
        assert "no run starts" not in n1.cli("why", "tick").stdout
        both = runs(n1, "tick") | runs(n3, "tick")
        assert len(both) == len({name for name, _ in both})

        assert "n3 is unreachable" in kubectl.run("delete", "pod/bare", "--wait=false").stderr
        assert [row["STATUS"] for row in kubectl.table("pods")] == ["Terminating"]
        kubectl("delete", "pod/bare", "--force")
        eventually("the forced deletion", lambda: cluster.kubectl(n2).names("pods"), [])
        assert "may still run" in kubectl.run("delete", "namespace/team", check=False).stderr
    wait_for_members(cluster.hosts)
    eventually(
        "the files of one volume",
        lambda: n1.cli("exec", "upload", "ls", "/data", check=False).stdout.split(),
        ["gallery", "upload"],
    )

    wait_for_problem(n3, "scheduled_run_missed", "hung", timeout=75)
    [(hung, _)] = runs(n1, "hung")
    n1.cli("stop", hung)
    wait_for_no_problem(n3, "hung")


@pytest.mark.breadth
def test_cron_job_replaces_its_run(cluster):
    pods = template("sync", idle(1001), restartPolicy="Never", terminationGracePeriodSeconds=1)
    spec = {
        "schedule": "*/5 * * * * *",
        "concurrencyPolicy": "Replace",
        "startingDeadlineSeconds": 30,
        "jobTemplate": {"spec": workload("Job", pods)["spec"]},
    }
    cluster.kubectl().apply(manifest("CronJob", "sync", spec=spec))

    def processes():
        return {pid for pids in sleepers(cluster, 1001).values() for pid in pids}

    first = wait_until("a run", processes)
    wait_until("another in its place", lambda: (now := processes()) and not now & first)


@pytest.mark.destroys_cluster
@pytest.mark.parametrize("cluster_setup", [replace(ALL_CLIENTS, hosts=(Host,))], ids=["single"])
def test_restored_node_repeats_no_run(cluster):
    [host] = cluster.hosts
    backup, due = cluster.scratch / "node.tar", datetime.now(UTC) + timedelta(seconds=8)
    submit(host, "invoices", "true", f"--cron={due.second} {due.minute} {due.hour} * * *")
    host.cli("backup", backup)
    assert time.time() < due.timestamp() - 1
    wait_until("the run", lambda: runs(host, "invoices"))
    host.power_off()
    host.power_on()
    shutil.rmtree(host.path(host.data))
    host.cli("restore", backup)
    for _ in range(2):
        host.up()
        stays("the jobs", lambda: len(host.listed("jobs", all="true")), 1, 3)
        host.cli("down")
    host.up()
