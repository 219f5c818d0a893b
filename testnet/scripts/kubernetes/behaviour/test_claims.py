"""Claims keep their data beside native volumes, across partitions and as their class requires."""

from functools import partial

import pytest

from ...common.hosts import partitioned, wait_for_members
from ...replication.steps import Volume
from ..kubectl import (
    DEFAULT_CLASS,
    IDLE,
    IMAGE,
    claim,
    eventually,
    manifest,
    mounts,
    stays,
    template,
    workload,
)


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


@pytest.mark.breadth
def test_scaling_fails_if_a_claim_cannot_be_replicated(target):
    kubectl, data = target.kubectl, claim("data")
    data["spec"] |= {
        "storageClassName": "replicated",
        "resources": {"requests": {"storage": "1Ti"}},
    }
    kubectl.apply(database(data))
    assert kubectl.run("scale", "statefulset/db", "--replicas=1", check=False).returncode == 1
    assert kubectl.get("statefulset/db")["spec"]["replicas"] == 0


def test_claim_waits_for_its_class(cluster, target):
    kubectl, admin, data = target.kubectl, cluster.kubectl(), claim("data")
    data["spec"]["storageClassName"] = "late"
    kubectl.apply(database(data, replicas=1))

    def reasons():
        events = kubectl.read("events")["items"]
        return [each["reason"] for each in events if each["involvedObject"]["name"] == "data-db-0"]

    eventually("the claim's event", reasons, ["ProvisioningFailed"])
    assert kubectl.get("pvc/data-db-0")["status"]["phase"] == "Pending"
    assert target.tasks() == []
    admin.apply(manifest("StorageClass", "late", provisioner="starling"))
    kubectl.ready_pods("db", 1)
    admin("delete", "storageclass/late")
    kubectl("label", "pvc/data-db-0", "edited=yes")
    assert (kubectl.get("pvc/data-db-0")["status"]["phase"], reasons()) == ("Bound", [])
    kubectl("delete", "statefulset/db")
    kubectl("delete", "pvc", "--all")
    eventually("no volume", lambda: f"{kubectl.namespace}/data-db-0" in cluster.volumes(), False)


def test_storage_classes(cluster, target):
    kubectl, admin = target.kubectl, cluster.kubectl()
    volume = Volume(cluster, f"{kubectl.namespace}/kept")
    names = ["earlier", "kept", "classless"]
    earlier, kept, classless = map(claim, names)
    kept["spec"]["resources"]["requests"]["storage"] = "64Mi"
    classless["spec"]["storageClassName"] = ""

    def use(script):
        # The image has a directory in /home.
        paths = {"kept": "/kept", "classless": "/home"}
        mounted = [{"name": name, "mountPath": path} for name, path in paths.items()]
        volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in paths]
        output = kubectl.output("user", script, {"volumeMounts": mounted}, volumes=volumes)
        kubectl("delete", "pod/user")
        return output

    kubectl.apply(earlier)
    fields = {"parameters": {"copies": "2"}, "reclaimPolicy": "Retain"}
    admin.apply(manifest("StorageClass", "safe", provisioner="driver.longhorn.io", **fields))
    admin("annotate", "storageclass/safe", f"{DEFAULT_CLASS}=true")
    kubectl.apply(earlier, kept, classless)
    specs = [kubectl.read("persistentvolumeclaims", f"/{name}")["spec"] for name in names]
    assert [spec.get("storageClassName") for spec in specs] == [None, "safe", ""]
    assert use("find /home /kept -mindepth 1; echo row >/kept/rows; touch /home/gone") == ""
    assert len(volume.wait_healthy().replicas) == 1

    def volumes():
        return [name for name in cluster.volumes() if name.startswith(f"{kubectl.namespace}/")]

    kubectl("delete", "pvc", "--all")
    eventually("only the retained volume", volumes, [volume.name])
    kubectl.apply(kept, classless)
    assert use("ls /home; cat /kept/rows") == "row\n"
    # A claim keeps the policy with which it was created.
    admin("delete", "storageclass/safe")
    kubectl("delete", "pvc", "--all")
    eventually("only the retained volume", volumes, [volume.name])
    cluster.first.cli("volume", "rm", volume.name)
    eventually("the volume to be removed", volumes, [])


@pytest.mark.destroys_cluster
def test_pod_keeps_its_copy_after_a_partition(target):
    first, second = (target.client("deployer", host) for host in target.hosts[:2])
    # Any node may create the pod, and must then resolve its image.
    for host in target.hosts:
        host.cli("image", "tag", host.load("busybox"), IMAGE)
    first.apply(database(claim("data")))
    eventually("the StatefulSet", partial(second.listed, "statefulsets"), ["db"])
    with partitioned(target.hosts[0]):
        for kubectl in (first, second):
            kubectl("scale", "statefulset/db", "--replicas=1")
        second.ready_pods("db", 1)
        second.sh("db-0", "echo second >/data/rows")
        # Only the majority creates the claim's volume.
        stays("the isolated node's running tasks", target.nodes, [], 7)
    wait_for_members(target.hosts)

    def rows():
        return {kubectl.sh("db-0", "cat /data/rows") for kubectl in (first, second)}

    eventually("one pod", lambda: (rows(), len(target.tasks())), ({"second"}, 1))
    written = first.sh("db-0", "echo healed >>/data/rows; cat /data/rows")
    for _ in range(2):
        first.delete_pod("db-0")
        first.ready_pods("db", 1)
        assert first.sh("db-0", "cat /data/rows") == written
