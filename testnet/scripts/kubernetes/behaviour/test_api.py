"""Requests that start no container."""

import json
from base64 import b64decode
from functools import partial

import pytest

from ..kubectl import IDLE, IMAGE, as_list, eventually, manifest, shell, template, workload


@pytest.fixture
def node_count():
    return 1


def values(secret):
    return {key: b64decode(value).decode() for key, value in secret.get("data", {}).items()}


@pytest.mark.breadth
def test_field_managers(target):
    kubectl = target.kubectl

    def apply(manager, *flags, **fields):
        command = ["apply", "--server-side", f"--field-manager={manager}", *flags, "-f-"]
        text = json.dumps(manifest("Secret", "login", **fields))
        code = kubectl.run(*command, stdin=text, check=False).returncode
        return code, values(kubectl.get("secret/login"))

    kubectl("create", "secret", "generic", "login", "--from-literal=a=1", "--from-literal=b=1")
    assert apply("labeller") == (0, {"a": "1", "b": "1"})
    assert apply("editor", data={"b": "Mg=="}) == (1, {"a": "1", "b": "1"})
    assert apply("editor", "--force-conflicts", data={"b": "Mg=="}) == (0, {"a": "1", "b": "2"})
    entries = kubectl.get("secret/login", "--show-managed-fields")["metadata"]["managedFields"]
    managers = {entry["manager"]: entry["operation"] for entry in entries}
    assert managers == {"kubectl-create": "Update", "labeller": "Apply", "editor": "Apply"}
    assert apply("editor") == (0, {"a": "1"})


def test_secret_export(target):
    kubectl = target.kubectl
    kubectl("create", "secret", "generic", "login", "--from-literal=word=old")
    exported = kubectl.get("secret/login") | {"metadata": {"name": "login"}}
    kubectl.patch("secret/login", {"stringData": {"word": "new"}})
    assert [values(secret) for secret in kubectl.get("secrets")["items"]] == [{"word": "new"}]
    for verb in ("replace", "create"):
        kubectl(verb, "-f-", stdin=json.dumps(exported))
        assert values(kubectl.get("secret/login")) == {"word": "old"}
        kubectl("delete", "secret/login")

    fixed = manifest("Secret", "fixed", immutable=True, stringData={"word": "old"})
    kubectl.apply(fixed)
    kubectl.apply(fixed)
    path = f"/api/v1/namespaces/{kubectl.namespace}/secrets/fixed"
    assert kubectl.status("PUT", path, fixed | {"stringData": {"word": "new"}})["code"] == 422


@pytest.mark.breadth
def test_kubectl_edits(target):
    kubectl = target.kubectl
    kubectl.apply(workload("Deployment", template("web", IDLE), replicas=0))
    containers = [{"$patch": "replace"}, shell("only", IDLE)]
    kubectl.patch("deployment/web", {"spec": {"template": {"spec": {"containers": containers}}}})
    spec = kubectl.get("deployment/web")["spec"]["template"]["spec"]
    assert [container["name"] for container in spec["containers"]] == ["only"]

    kubectl("create", "ingress", "web", "--rule=edits.test/*=web:80")
    (rule,) = kubectl.get("ingress/web")["spec"]["rules"]
    assert rule["http"]["paths"][0]["backend"]["service"] == {"name": "web", "port": {"number": 80}}
    kubectl("delete", "ingress/web")
    kubectl("create", "cronjob", "yearly", f"--image={IMAGE}", "--schedule=0 0 1 7 *", "--", "true")
    assert kubectl.get("cronjob/yearly")["spec"]["concurrencyPolicy"] == "Allow"

    kept, pruned, other = (manifest("ConfigMap", name) for name in ("kept", "pruned", "other"))
    kubectl.apply(kept, pruned, other)
    kubectl("apply", "--prune", "-l", "app in (kept, pruned)", "-f-", stdin=as_list(kept))
    assert kubectl.names("configmaps", "-l", "app") == ["kept", "other"]


def test_namespace_deletion(target):
    admin, kinds = target.client("admin"), "configmaps,secrets,serviceaccounts,roles"
    for name in ("default", "kube-system", "kube-public"):
        assert admin.status("DELETE", f"/api/v1/namespaces/{name}")["code"] == 403
    for kind in ("Deployment", "StatefulSet"):
        admin.apply(workload(kind, template("gone", IDLE), replicas=0))
    admin.apply(
        *(manifest(kind, "gone") for kind in ("ConfigMap", "Secret", "ServiceAccount", "Role"))
    )
    admin("delete", "namespace", admin.namespace)
    admin("create", "namespace", admin.namespace)
    eventually("its objects", partial(admin.names, f"all,{kinds}", "-l", "app=gone"), [])
