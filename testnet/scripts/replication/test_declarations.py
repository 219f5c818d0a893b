"""Job files, Compose, Docker and Kubernetes each create a volume that its task follows."""

import json

import pytest

from ..cluster import ALL_CLIENTS
from ..kubernetes.kubectl import IDLE, manifest, template, workload
from ..volumes.steps import BUSYBOX, eventually, record
from .steps import MIB, Service, Volume

COMMAND = json.dumps(["sh", "-c", IDLE])
JOB_FILE = f"""
[volumes.data]
copies = 2
size = "64M"
rebuild_after = "2m"

[db]
image = "{BUSYBOX}"
pull = "never"
replicas = 1
volume = ["data:/data"]
command = {COMMAND}
"""
COMPOSE_FILE = f"""
services:
  db:
    image: {BUSYBOX}
    restart: always
    volumes: [data:/data]
    command: {COMMAND}
volumes:
  data:
    x-starling: {{copies: 2, size: 64M, min_copies: 1}}
"""


@pytest.fixture
def cluster_setup():
    return ALL_CLIENTS


def _declared(volume):
    roles = volume.wait_healthy()
    replication = volume.view()["replication"]
    assert (replication["copies"], replication["size"]) == (2, 64 * MIB)
    return roles


def _deploy_move_and_redeploy(volume, *deploy):
    client = volume.cluster.first
    client.cli(*deploy)
    roles = _declared(volume)
    (job,) = client.items("jobs")
    service = Service(job["name"])
    service.expect_on(roles.primary)
    client.cli("volume", "move", volume.name, roles.replica.name)
    service.expect_on(roles.replica)
    client.cli(*deploy)
    service.expect_on(roles.replica)


def test_job_file(cluster):
    file = cluster.write("jobs", {"db.toml": JOB_FILE}) / "db.toml"
    cluster.first.cli("plan", file)
    assert cluster.volumes() == {}
    _deploy_move_and_redeploy(Volume(cluster), "deploy", file)
    assert Volume(cluster).view()["replication"]["rebuild_after_s"] == 120


def test_compose(cluster):
    file = cluster.write("shop", {"compose.yaml": COMPOSE_FILE}) / "compose.yaml"
    _deploy_move_and_redeploy(Volume(cluster, "shop_data"), "compose", "-f", file, "up", "-d")
    cluster.first.cli("compose", "-f", file, "down", "-v")
    eventually("the volumes", cluster.volumes, {})


def test_plan_names_a_conversion(cluster):
    file = cluster.write("jobs", {"db.toml": JOB_FILE}) / "db.toml"
    cluster.first.cli("volume", "create", "data")
    assert "volume data" in cluster.first.cli("plan", file).stderr
    assert not cluster.volumes()["data"].get("replication")
    assert "volume data" in cluster.first.cli("deploy", file).stderr
    assert "volume data" not in cluster.first.cli("plan", file).stderr


def test_docker_volume_create(cluster):
    docker = cluster.docker()
    docker.cli("volume", "create", "-o", "copies=2", "-o", "size=64M", "data")
    roles = _declared(Volume(cluster))
    shell = ["run", "--rm", "-v", "data:/data", BUSYBOX, "sh", "-ec"]
    docker.cli(*shell, record("rows", "kept"))
    cluster.first.cli("volume", "move", "data", roles.replica.name)
    assert docker.output(*shell, "cat /data/rows") == "kept"
    assert docker.column("Name", "volume", "ls") == ["data"]
    docker.cli("volume", "rm", "data")
    eventually("the volumes", cluster.volumes, {})


def test_a_compose_service_changes_after_the_loss_of_its_home(cluster):
    file = cluster.write("homeless", {"compose.yaml": COMPOSE_FILE}) / "compose.yaml"
    up = ["compose", "-p", "homeless", "-f", file, "up", "-d"]
    cluster.first.cli(*up)
    roles, service = _declared(Volume(cluster, "homeless_data")), Service("homeless-db")
    service.expect_on(cluster.first)
    cluster.first.power_off()
    service.expect_on(roles.replica)
    roles.spare.cli(*up, "--force-recreate")
    service.expect_on(roles.replica)


def test_docker_compose_service_with_a_port_fails_over(cluster):
    text = COMPOSE_FILE.replace("x-starling", "driver_opts")
    text = text.replace("    restart:", '    ports: ["5433:5432"]\n    restart:')
    file = cluster.write("ported", {"compose.yaml": f"name: ported\n{text}"}) / "compose.yaml"
    cluster.docker().cli("compose", "-f", file, "up", "-d")
    roles = _declared(Volume(cluster, "ported_data"))
    service = Service("ported-db-1")
    service.expect_on(roles.primary)
    roles.primary.power_off()
    service.expect_on(roles.replica)

    docker = cluster.docker(roles.spare)
    docker.cli("compose", "-f", file, "up", "-d", "--force-recreate")
    rows = docker.cli("compose", "-f", file, "exec", "-T", "db", "cat", "/data/rows").stdout
    assert rows.split() == service.rows


def test_kubernetes_claim(cluster):
    kubectl = cluster.kubectl()
    claim = {
        "storageClassName": "replicated",
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "64Mi"}},
    }
    mount = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    kubectl.apply(
        manifest("PersistentVolumeClaim", "data", spec=claim),
        workload("Deployment", template("db", IDLE, mount, volumes=volumes)),
    )
    roles = _declared(Volume(cluster))

    def node():
        return kubectl.ready_pods("db", 1)[0]["spec"]["nodeName"]

    assert node() == roles.primary.name
    assert kubectl.get("pvc", "data")["status"]["phase"] == "Bound"
    kubectl("exec", "deployment/db", "--", "sh", "-ec", record("rows", "kept"))
    cluster.first.cli("volume", "move", "data", roles.replica.name)
    eventually("the pod's node", node, roles.replica.name)
    assert kubectl("exec", "deployment/db", "--", "cat", "/data/rows") == "kept\n"

    larger = claim | {"resources": {"requests": {"storage": "96Mi"}}}
    kubectl.apply(manifest("PersistentVolumeClaim", "data", spec=larger))
    path = f"/api/v1/namespaces/{kubectl.namespace}/persistentvolumeclaims/data"
    for refused in (claim, larger | {"storageClassName": "standard"}):
        changed = manifest("PersistentVolumeClaim", "data", spec=refused)
        assert kubectl.status("PUT", path, changed)["code"] == 422
    assert kubectl.get("pvc", "data")["spec"]["resources"] == larger["resources"]
