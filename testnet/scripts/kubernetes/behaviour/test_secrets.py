"""Secrets of the largest size, and Secrets that hold registry credentials."""

import json
from base64 import b64decode, b64encode
from dataclasses import replace
from functools import partial
from hashlib import sha256
from random import Random

import pytest

from ...common import run, wait_until
from ...common.hosts import GATEWAY
from ...common.images import busybox_layer, write_archive
from ...common.recipes import BUSYBOX_CONFIG
from ...docker.registry import running_registry
from ...frameworks.wire import request
from ...network.lab import background
from ..kubectl import IDLE, eventually, manifest, mounts, pod, template, workload

pytestmark = pytest.mark.breadth

MIB = 1 << 20
REGISTRY = f"{GATEWAY}:5000"
USER, PASSWORD = "ada", "registry-word"


def test_largest_secret(cluster, target, seed):
    kubectl, random = target.kubectl, Random(seed)
    reader = replace(cluster.kubectl(target.hosts[1], "deployer"), namespace=kubectl.namespace)
    path = f"/api/v1/namespaces/{kubectl.namespace}/secrets/large"

    def secret(values):
        data = {key: b64encode(value).decode() for key, value in values.items()}
        return manifest("Secret", "large", data=data)

    def stored():
        data = reader.read("secrets", "/large")["data"]
        return {key: sha256(b64decode(value)).hexdigest() for key, value in data.items()}

    def mounted():
        lines = kubectl.sh("user", "cd /large; sha256sum *").splitlines()
        return {key: digest for digest, key in map(str.split, lines)}

    def write(verb, **sizes):
        values = {key: random.randbytes(size) for key, size in sizes.items()}
        kubectl(verb, "-f-", stdin=json.dumps(secret(values)))
        digests = {key: sha256(value).hexdigest() for key, value in values.items()}
        eventually("the values on another node", stored, digests)
        eventually("the files on a third node", mounted, digests)

    def native():
        return [
            item for item in target.hosts[1].listed("secrets") if kubectl.namespace in str(item)
        ]

    volumes = [{"name": "large", "secret": {"secretName": "large"}}]
    kubectl.apply(pod("user", IDLE, mounts("large"), volumes=volumes, nodeName="n3"))
    write("create", a=MIB)
    for values in ({"a": bytes(MIB + 1)}, {"a": bytes(MIB), "b": b"1"}):
        assert kubectl.status("PUT", path, secret(values))["code"] == 422
    write("replace", a=MIB)
    write("replace", a=10, b=MIB - 10)
    assert native()
    kubectl("delete", "pod/user", "secret/large")
    eventually("the deletion", lambda: reader.request("GET", path).status, 404)
    eventually("the values to be removed", native, [])


@pytest.fixture
def private_image(target):
    """An image that no node has, in a registry that needs a password."""
    name, scratch = target.kubectl.namespace, target.scratch
    config = {**BUSYBOX_CONFIG, "Labels": {"test": name}}
    with running_registry(scratch, REGISTRY) as registry:
        registry.publish(write_archive(name, [busybox_layer()], config), name)
    for host in target.hosts:
        host.path(host.data / "registries.json").write_text(json.dumps({"plain": [REGISTRY]}))
        run("sync", host.path(host.data / "registries.json"))
    users, settings = scratch / "htpasswd", scratch / "registry.json"
    run("htpasswd", "-Bbc", users, USER, PASSWORD)
    auth = {"auth": {"htpasswd": {"realm": "test", "path": str(users)}}}
    settings.write_text(json.dumps(json.loads(settings.read_text()) | auth))
    with background("docker-registry", "serve", settings, log=scratch / "registry.log"):
        wait_until("the registry", lambda: request(REGISTRY, "GET", "/v2/").status == 401)
        yield {"image": f"{REGISTRY}/{name}"}


def test_image_pull_secrets(target, private_image):
    kubectl = target.client("deployer", limited=True)
    login = [f"--docker-server={REGISTRY}", f"--docker-username={USER}"]
    for name, word in {"wrong": "outdated", "right": PASSWORD}.items():
        kubectl("create", "secret", "docker-registry", name, *login, f"--docker-password={word}")
    both = [{"name": "wrong"}, {"name": "right"}]
    for space, secrets in (
        (kubectl.namespace, []),
        (kubectl.namespace, both[:1]),
        ("default", both),
    ):
        refused = pod("refused", "true", private_image, imagePullSecrets=secrets)
        target.kubectl.status("POST", f"/api/v1/namespaces/{space}/pods", refused)
    spec = {"imagePullSecrets": both, "nodeName": "n2"}
    assert kubectl.output("private", "echo ran", private_image, **spec) == "ran\n"
    assert PASSWORD not in str(target.hosts[0].json("inspect", f"{kubectl.namespace}/private"))


def test_later_pull_with_a_service_account(target, private_image):
    """The only node that has the image is lost before the first pod starts."""
    kubectl, lost = target.kubectl, target.hosts[2]
    creator = target.client("deployer", lost)
    logins = {REGISTRY: {"auth": b64encode(f"{USER}:{PASSWORD}".encode()).decode()}}
    data = {".dockercfg": json.dumps(logins)}
    creator.apply(manifest("Secret", "login", type="kubernetes.io/dockercfg", stringData=data))
    creator.patch("serviceaccount/default", {"imagePullSecrets": [{"name": "login"}]})
    creator.apply(workload("Deployment", template("app", IDLE, private_image), replicas=0))
    wait_until("the Deployment", partial(kubectl.read, "deployments", "/app"))
    lost.power_off()
    kubectl("scale", "deployment/app", "--replicas=1")
    kubectl.ready_pods("app", 1)
    job = f"{kubectl.namespace}/app"
    target.hosts[0].cli("update", "-d", job, "--image", private_image["image"], "--pull=always")
