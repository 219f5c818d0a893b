"""Requests that are accepted with a warning."""

import json

import pytest

from ..kubectl import (
    IDLE,
    SERVE,
    TOLERATED,
    as_list,
    claim,
    exec_probe,
    manifest,
    mounts,
    pod,
    template,
    workload,
)

pytestmark = pytest.mark.breadth


@pytest.fixture
def node_count():
    return 1


def test_manifests_of_the_first_release(target):
    kubectl, port = target.kubectl, "a-very-long-port-name"
    container = mounts("data", "my_files") | {
        "imagePullPolicy": "never",
        "ports": [{"name": port, "containerPort": 80, "protocol": "tcp"}],
    }
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "my_files", "secret": {"secretName": "files", "defaultMode": 640}},
    ]
    pods = template("old", IDLE, container, volumes=volumes, securityContext={"runAsUser": 1000})
    pods["spec"]["containers"][0]["name"] = "My_App"
    pods["metadata"]["labels"]["team"] = "Web shop"
    ports = [{"port": 80, "targetPort": port}, {"port": 81}]
    spec = {"type": "NodePort", "selector": {"app": "old"}, "ports": ports}
    service = manifest("Service", "1st", spec=spec)
    paths = [{"backend": {"service": {"name": "1st", "port": {"number": 80}}}}]
    objects = as_list(
        manifest("PersistentVolumeClaim", "data", spec={}),
        manifest("Secret", "files", type="kubernetes.io/ssh-auth", stringData={"key": "value"}),
        service,
        manifest(
            "Ingress", "old", spec={"rules": [{"host": "old.test", "http": {"paths": paths}}]}
        ),
        workload(
            "Deployment", pods, strategy={"type": "Recreate", "rollingUpdate": {"maxSurge": 1}}
        ),
    )
    lines = kubectl.run("apply", "-f-", stdin=objects).stderr.splitlines()
    kubectl.ready_pods("old", 1)
    assert kubectl.sh("old-1", "cat /my_files/key", "My_App") == "value"

    before = kubectl.get("service/1st")["spec"]["ports"]
    kubectl("replace", "-f-", stdin=json.dumps(service))
    assert kubectl.get("service/1st")["spec"]["ports"] == before
    # The fields that the warnings ask for can be added later.
    kubectl.apply(claim("data"))
    kubectl("delete", "ingress/old", "service/1st")

    warnings = " ".join(line for line in lines if TOLERATED in line)
    fields = ["accessModes", "storage", "ports[1].name", "pathType", "defaultMode", "rollingUpdate"]
    assert [field for field in fields if field not in warnings] == []
    # That release had no StatefulSets.
    path = f"/apis/apps/v1/namespaces/{kubectl.namespace}/statefulsets"
    assert kubectl.status("POST", path, workload("StatefulSet", pods))["code"] == 422


def test_ambiguous_manifests_run_as_in_the_first_release(target):
    kubectl, named = target.kubectl, {"name": "both"}
    key = {**named, "key": "key"}
    container = mounts("files", "kept") | {
        "envFrom": [{"secretRef": named, "configMapRef": named}],
        "env": [{"name": "one", "valueFrom": {"secretKeyRef": key, "configMapKeyRef": key}}],
        "readinessProbe": exec_probe("false", tcpSocket={"port": 8080}),
    }
    secret = {"secretName": "both", "items": [{"key": "key", "path": "/etc/file"}]}
    volumes = [
        {"name": "files", "secret": secret, "configMap": named, "emptyDir": {}},
        {"name": "kept", "persistentVolumeClaim": {"claimName": "kept"}, "emptyDir": {}},
    ]
    pods = template("both", SERVE, container, volumes=volumes)
    once = template("once", "true", restartPolicy="Never")
    spec = {"type": "NodePort", "clusterIP": "None", "selector": {"app": "both"}}
    objects = as_list(
        claim("kept"),
        manifest("Secret", "both", stringData={"key": "secret"}),
        manifest("ConfigMap", "both", data={"key": "config"}),
        manifest("Service", "both", spec={**spec, "ports": [{"port": 8080}]}),
        workload("Deployment", pods, revisionHistoryLimit=-1),
        workload("Job", once, ttlSecondsAfterFinished=-1),
    )
    warnings = kubectl.run("apply", "-f-", stdin=objects).stderr
    kubectl.wait("condition=Complete", "job/once")
    kubectl.ready_pods("both", 1)
    script = "echo row >/kept/file; echo $key $one $(cat /files/etc/file) $(ls /files)"
    assert kubectl.sh("both-1", script) == "secret secret secret etc"
    kubectl.delete_pod("both-1")
    kubectl.ready_pods("both", 1)
    assert kubectl.sh("both-1", "cat /kept/file") == "row"
    assert kubectl.get("service/both")["spec"]["ports"][0]["nodePort"] >= 30000
    kubectl("delete", "service/both", "job/once")

    fields = ["configMapRef", "configMapKeyRef", "Probe.exec", "[1].emptyDir", "[0].path"]
    fields += ["clusterIP", "revisionHistoryLimit", "ttlSecondsAfterFinished"]
    assert [field for field in fields if field not in warnings] == []
    for path in ("/../file", "/"):
        secret["items"][0]["path"] = path
        url = f"/api/v1/namespaces/{kubectl.namespace}/pods"
        assert kubectl.status("POST", url, pod("out", IDLE, volumes=volumes))["code"] == 422


def test_projection_entry_has_one_source(target):
    kubectl, named = target.kubectl, {"name": "absent", "optional": True}

    def create(*sources):
        volumes = [{"name": "files", "projected": {"sources": sources}}]
        body = json.dumps(pod("projected", IDLE, mounts("files"), volumes=volumes))
        return kubectl.run("create", "--dry-run=server", "-f-", stdin=body, check=False)

    assert create({"secret": named}, {"configMap": named}).returncode == 0
    refused = create({"secret": named, "configMap": named})
    assert refused.returncode == 1 and "sources[0]" in refused.stderr


def test_fields_without_effect(target):
    kubectl, once = target.kubectl, template("job", "true", restartPolicy="Never")

    def warnings(*objects):
        command = ["apply", "--server-side", "--dry-run=server", "-f-"]
        return kubectl.run(*command, stdin=as_list(*objects)).stderr

    assert warnings(pod("plain", IDLE), workload("Job", once)) == ""
    assert "enableServiceLinks" in warnings(pod("links", IDLE, enableServiceLinks=True))
    for kind in ("Deployment", "StatefulSet"):
        linked = workload(kind, template("links", IDLE, enableServiceLinks=True))
        assert "enableServiceLinks" in warnings(linked)
    assert "podReplacementPolicy" in warnings(workload("Job", once, podReplacementPolicy="Failed"))
    spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
    private = manifest("Service", "private", spec=spec)
    private["metadata"]["annotations"] = {"metallb.io/address-pool": "internal"}
    path = f"/api/v1/namespaces/{kubectl.namespace}/services"
    refusal = kubectl.status("POST", path, private)
    assert "address-pool" in refusal["message"]
    kubectl.apply(workload("Deployment", template("web", IDLE), replicas=0))
    deleted = kubectl.run("delete", "deployment/web", "--cascade=foreground")
    assert "propagationPolicy" in deleted.stderr
