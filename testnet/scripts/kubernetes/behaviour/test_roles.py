"""Service accounts, roles, and who can read a Secret."""

import json
from base64 import b64encode
from functools import partial

import pytest

from ..kubectl import IDLE, RBAC, eventually, manifest, pod, template, workload
from .tools import CURL, curl_archive

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


@pytest.fixture
def curl(target):
    """The container fields of a pod that `call` can use."""
    target.hosts[0].cli("image", "load", "-i", curl_archive())
    return {"image": CURL}


def rule(verb, resource, group="", **fields):
    return {"apiGroups": [group], "resources": [resource], "verbs": [verb], **fields}


def binding(kind, role, namespace, account):
    """`role` is KIND/NAME."""
    role_kind, name = role.split("/")
    subject = {"kind": "ServiceAccount", "name": account, "namespace": namespace}
    reference = {"apiGroup": RBAC, "kind": role_kind, "name": name}
    return manifest(kind, f"{account}-{name}", subjects=[subject], roleRef=reference)


def call(kubectl, name, path, body=None, server="kubernetes.default.svc"):
    """Return the status of a GET, or a POST of `body`, that a pod sends with its own token."""
    curl = f"curl -sS -m 10 -o /dev/null -w '%{{http_code}}' --cacert {ACCOUNT}/ca.crt"
    curl += f' -H "Authorization: Bearer $(cat {ACCOUNT}/token)" https://{server}{path}'
    if body:
        curl += f" -H 'Content-Type: application/json' -d '{json.dumps(body)}'"
    return int(kubectl.sh(name, curl))


def test_service_accounts(target, curl):
    kubectl = target.client("deployer", limited=True)
    space = kubectl.namespace
    core, rbac = f"/api/v1/namespaces/{space}", f"/apis/{RBAC}/v1/namespaces/{space}"
    rules = [
        rule("list", "pods"),
        rule("get", "secrets", resourceNames=["allowed"]),
        rule("create", "roles", RBAC),
        rule("create", "rolebindings", RBAC),
    ]
    kubectl.apply(
        manifest("ServiceAccount", "app"),
        manifest("Role", "reader", rules=rules),
        binding("RoleBinding", "Role/reader", space, "app"),
        *(manifest("Secret", name, stringData={"a": "1"}) for name in ("allowed", "other")),
        pod("app", IDLE, curl, serviceAccountName="app", nodeName="n2"),
        pod("plain", IDLE, curl, nodeName="n2"),
        pod("without", IDLE, automountServiceAccountToken=False),
    )
    kubectl.wait("condition=Ready", "pods", "--all")
    assert kubectl.sh("app", f"cat {ACCOUNT}/namespace") == space
    kubectl.sh("without", f"test ! -e {ACCOUNT}/token")
    app = partial(call, kubectl, "app")
    eventually("the API in the pod", partial(app, f"{core}/pods"), 200)
    assert app("/api", server="$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT") == 200
    assert call(kubectl, "plain", f"{core}/pods") == 403
    for code, path, body in (
        (200, f"{core}/secrets/allowed", None),
        (403, f"{core}/secrets/other", None),
        (403, f"{core}/secrets", None),
        (403, f"{core}/pods/app", None),
        (403, f"{core}/pods/app/log", None),
        (403, f"{core}/pods?watch=true", None),
        (403, f"{core}/pods", pod("new", IDLE)),
        (403, "/api/v1/pods", None),
        (403, "/api/v1/namespaces/default/pods", None),
        (201, f"{rbac}/roles", manifest("Role", "less", rules=rules[:1])),
        (403, f"{rbac}/roles", manifest("Role", "more", rules=[rule("get", "secrets")])),
        (201, f"{rbac}/rolebindings", binding("RoleBinding", "Role/less", space, "default")),
        (403, f"{rbac}/rolebindings", binding("RoleBinding", "ClusterRole/edit", space, "app")),
    ):
        assert app(path, body) == code, (path, body)
    eventually("the new binding", partial(call, kubectl, "plain", f"{core}/pods"), 200)

    token = kubectl.sh("app", f"cat {ACCOUNT}/token")
    for outside in (kubectl, target.client("viewer", target.host_of("app"))):
        assert outside.status("GET", f"{core}/pods", token=token)["code"] == 401
    kubectl("delete", "rolebinding/app-reader")
    eventually("the right to end", partial(app, f"{core}/pods"), 403)
    kubectl("delete", "serviceaccount/app")
    eventually("the token to be refused", partial(app, f"{core}/pods"), 401)


def test_limited_deployer(target, curl):
    admin, limited = target.client("admin"), target.client("deployer", limited=True)
    space = admin.namespace
    role = manifest("ClusterRole", "lister", rules=[rule("list", "pods")])
    everywhere = binding("ClusterRoleBinding", "ClusterRole/lister", space, "wide")
    elsewhere = binding("RoleBinding", "ClusterRole/lister", space, "guest")
    grants = {
        f"/apis/{RBAC}/v1/clusterroles": role,
        f"/apis/{RBAC}/v1/clusterrolebindings": everywhere,
        f"/apis/{RBAC}/v1/namespaces/default/rolebindings": elsewhere,
    }
    accounts = ["own", "wide", "guest"]
    admin.apply(*(manifest("ServiceAccount", name) for name in accounts))
    for path, grant in grants.items():
        assert limited.status("POST", path, grant)["code"] == 403
        admin.request("POST", path, grant).expect(path, 201)
    admin.apply(
        *(pod(name, IDLE, curl, serviceAccountName=name, nodeName="n2") for name in accounts)
    )
    admin.wait("condition=Ready", "pods", "--all")
    eventually("the cluster role", partial(call, admin, "wide", "/api/v1/pods"), 200)
    assert call(admin, "guest", "/api/v1/namespaces/default/pods") == 200
    assert call(admin, "guest", "/api/v1/pods") == 403

    def attempts(name):
        bare = pod(f"{name}-pod", IDLE, serviceAccountName=name)
        managed = workload("Deployment", template(f"{name}-app", IDLE, serviceAccountName=name))
        return (
            limited.request("POST", f"/api/v1/namespaces/{space}/pods", bare).status,
            limited.request(
                "POST", f"/apis/apps/v1/namespaces/{space}/deployments", managed
            ).status,
            limited.run("exec", name, "--", "echo", "in", check=False).stdout,
        )

    assert list(map(attempts, accounts)) == [(201, 201, "in\n"), (403, 403, ""), (403, 403, "")]
    for question, answer in {
        "create pods": "yes",
        "list pods --namespace=default": "no",
        "create clusterroles": "no",
    }.items():
        assert (
            limited.run("auth", "can-i", *question.split(), check=False).stdout.split()[0] == answer
        )
    admin("delete", "pods", *accounts, "--wait=false")
    for path, grant in grants.items():
        admin.request("DELETE", f"{path}/{grant['metadata']['name']}").expect(path, 200)


def test_secret_values(target):
    space, value = target.kubectl.namespace, "written-value"
    encoded, path = b64encode(value.encode()).decode(), f"/api/v1/namespaces/{space}/secrets"
    target.hosts[0].cli("secret", "create", f"{space}/native", "-", stdin=value)
    admin = target.client("admin")
    assert (
        encoded not in admin.request("GET", path).text + admin.request("GET", f"{path}/native").text
    )

    # kubectl repeats the value in an annotation.
    target.kubectl.apply(manifest("Secret", "login", stringData={"word": value}))
    deployer = target.client("deployer", target.hosts[1], limited=True)
    eventually("the value", lambda: deployer.get("secret/login")["data"], {"word": encoded})
    viewer = target.client("viewer")
    for read in (path, f"{path}/login", f"{path}?watch=true&timeoutSeconds=1", "/api/v1/secrets"):
        assert encoded in admin.request("GET", read).text, read
        reply = viewer.request("GET", read)
        assert reply.status in (200, 403), read
        assert value not in reply.text and encoded not in reply.text, read
