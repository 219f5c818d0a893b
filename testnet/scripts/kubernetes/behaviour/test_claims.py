"""Claims keep their data beside native volumes and across partitions."""

from functools import partial

import pytest

from ...common.hosts import partitioned, wait_for_members
from ..kubectl import IDLE, IMAGE, claim, eventually, mounts, template, workload


def database(data, replicas=0):
    pods = template("db", IDLE, mounts("data"))
    return workload("StatefulSet", pods, replicas=replicas, volumeClaimTemplates=[data])


def test_existing_volume_outlives_its_claim(target):
    kubectl, host = target.kubectl, target.hosts[0]
    flags = ["--rm", f"--namespace={kubectl.namespace}", "-v", "data-db-0:/data"]
    host.cli("run", *flags, IMAGE, "sh", "-c", "echo >/data/starts")
    for expected in (["2", "1"], ["3", "1"], ["4", "1"]):
        kubectl.apply(database(claim("data"), replicas=2))
        kubectl.ready_pods("db", 2)
        count = "echo >>/data/starts; wc -l </data/starts"
        assert [kubectl.sh(name, count) for name in ("db-0", "db-1")] == expected
        kubectl("delete", "statefulset/db")
        kubectl("delete", "pvc", "--all")


@pytest.mark.destroys_cluster
def test_pod_keeps_its_copy_after_a_partition(target):
    first, second = (target.client("deployer", host) for host in target.hosts[:2])
    # Any node may create the pod, and must then resolve its image.
    for host in target.hosts:
        host.cli("image", "tag", host.load("busybox"), IMAGE)
    first.apply(database(claim("data")))
    eventually("the StatefulSet", partial(second.names, "statefulsets"), ["db"])
    with partitioned(target.hosts[0]):
        for side, kubectl in (("first", first), ("second", second)):
            kubectl("scale", "statefulset/db", "--replicas=1")
            kubectl.ready_pods("db", 1)
            kubectl.sh("db-0", f"echo {side} >/data/rows")
    wait_for_members(target.hosts)

    def rows():
        return {kubectl.sh("db-0", "cat /data/rows") for kubectl in (first, second)}

    eventually("one pod", lambda: (len(rows()), len(target.tasks())), (1, 1))
    written = first.sh("db-0", "echo healed >>/data/rows; cat /data/rows")
    for _ in range(2):
        first("delete", "pod/db-0")
        first.ready_pods("db", 1)
        assert first.sh("db-0", "cat /data/rows") == written


def test_scaling_fails_if_a_claim_cannot_be_replicated(target):
    kubectl, data = target.kubectl, claim("data")
    data["spec"] |= {
        "storageClassName": "replicated",
        "resources": {"requests": {"storage": "1Ti"}},
    }
    kubectl.apply(database(data))
    assert kubectl.run("scale", "statefulset/db", "--replicas=1", check=False).returncode == 1
    assert kubectl.get("statefulset/db")["spec"]["replicas"] == 0
