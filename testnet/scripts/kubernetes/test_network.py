"""NetworkPolicies, open namespaces, and the pods and names of Services."""

import json
from dataclasses import replace

import pytest

from ..access.front_ends import ingress
from ..common import run
from ..frameworks.wire import Json
from .kubectl import IDLE, PORT, Kubectl, eventually, manifest, pod
from .target import Target

pytestmark = pytest.mark.breadth

SERVE = f"mkdir /www; hostname >/www/index.html; httpd -p 8080 -h /www; {IDLE}"
HTTP = {"name": "http", "containerPort": 8080}
SERVICE_PORT = {"name": "http", "port": 80, "targetPort": "http"}
NODE_PORT, HOST_PORT = 30871, 8871


def policy(app: str, **spec: object) -> Json:
    spec = {"podSelector": {"matchLabels": {"app": app}}, **spec}
    return manifest("NetworkPolicy", app, apiVersion="networking.k8s.io/v1", spec=spec)


def service(name: str, **spec: object) -> Json:
    spec = {"selector": {"app": "web"}, "ports": [SERVICE_PORT], **spec}
    return manifest("Service", name, spec=spec)


def connects(kubectl: Kubectl, host: str, port: int = 80) -> bool:
    script = f"nc -w 1 {host} {port} </dev/null >/dev/null && echo yes || echo no"
    return kubectl("exec", "client", "--", "sh", "-c", script).strip() == "yes"


def serves(url: str) -> bool:
    return run("curl", "-fsm1", "-H", "Host: policy.test", url, check=False).returncode == 0


def test_restricted_ingress(target: Target) -> None:
    kubectl, host = target.kubectl, target.hosts[0]
    routes = {"admin.test/admin": "admin"}
    login = {"nginx.ingress.kubernetes.io/auth-type": "basic"}
    body = json.dumps(ingress("admin", routes, login, ingressClassName="nginx"))
    assert kubectl.run("create", "-f-", stdin=body, check=False).returncode == 1
    assert kubectl.names("ingresses") == []

    def state() -> tuple[set[str], bool]:
        curl = ["curl", "-sm2", "-o", "/dev/null", "-w", "%{http_code}", "-H", "Host: admin.test"]
        urls = [f"{host.address}{path}" for path in ("/admin", "//admin")]
        codes = {run(*curl, url, check=False).stdout for url in urls}
        problems = {problem["code"] for problem in host.json("status")["problems"]}
        return codes, "ingress_restricted" in problems

    # The Service has no pods, so a route that is served answers 503.
    kubectl.apply(
        service("admin"), ingress("admin", routes), ingress("site", {"admin.test": "admin"})
    )
    eventually("the routes", state, ({"503"}, False))
    kubectl("annotate", "service/admin", "haproxy.org/auth-type=basic-auth")
    eventually("the restriction", state, ({"403"}, True))
    kubectl("annotate", "service/admin", "haproxy.org/auth-type-")
    eventually("the routes again", state, ({"503"}, False))
    kubectl("delete", "ingress/admin", "ingress/site", "service/admin")


def test_ingress_policy(target: Target) -> None:
    kubectl, (first, second, _) = target.kubectl, target.hosts
    backend = {"service": {"name": "front", "port": {"name": "http"}}}
    paths = [{"path": "/", "pathType": "Exact", "backend": backend}]
    routes = [{"host": "policy.test", "http": {"paths": paths}}]
    kubectl.apply(
        pod("web", SERVE, {"ports": [HTTP | {"hostPort": HOST_PORT}]}, nodeName=first.name),
        pod("client", IDLE, nodeName=second.name),
        service("front", type="NodePort", ports=[SERVICE_PORT | {"nodePort": NODE_PORT}]),
        manifest("Ingress", "front", spec={"rules": routes}),
    )
    kubectl.wait("condition=Ready", "pod/web", "pod/client")
    urls = {
        "proxy": f"{second.address}/",
        "node port": f"{second.address}:{NODE_PORT}",
        "host port": f"{first.address}:{HOST_PORT}",
    }

    def admitted() -> set[str]:
        outside = {name for name, url in urls.items() if serves(url)}
        return outside | ({"pod"} if connects(kubectl, "front") else set())

    eventually("every source to connect", admitted, {"pod", *urls})
    assert not serves(f"{second.address}/index.html"), "the path is exact"
    system = {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}
    for peer, expected in (
        ({"podSelector": {"matchLabels": {"app": "client"}}}, {"pod"}),
        ({"namespaceSelector": system}, {"proxy"}),
        ({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.64.0.0/12"]}}, set(urls) - {"proxy"}),
    ):
        kubectl.apply(policy("web", ingress=[{"from": [peer], "ports": [{"port": "http"}]}]))
        eventually(f"only {peer} to connect", admitted, expected)
    kubectl("delete", "networkpolicy/web")
    eventually("every source to connect again", admitted, {"pod", *urls})
    kubectl("delete", "ingress/front", "service/front")


def test_egress_policy(target: Target) -> None:
    kubectl, node = target.kubectl, str(target.hosts[0].address)
    first_packet = (
        f"nc -w 1 {node} {PORT} </dev/null 2>/dev/null && echo open || echo closed; {IDLE}"
    )
    kubectl.apply(
        policy("client", policyTypes=["Egress"]),
        service("front"),
        pod("web", SERVE, {"ports": [HTTP]}),
        pod("client", first_packet),
    )
    eventually("the first connection", lambda: kubectl("logs", "client"), "closed\n")
    destinations = [("kubernetes.default.svc", 443), ("front", 80), (node, PORT)]

    def reached() -> list[bool]:
        return [connects(kubectl, *destination) for destination in destinations]

    to_pods = {"to": [{"podSelector": {}}], "ports": [{"port": 8000, "endPort": 8100}]}
    kubectl.apply(policy("client", policyTypes=["Egress"], egress=[to_pods]))
    eventually("the API and the pod", reached, [True, True, False])
    to_node = {"to": [{"ipBlock": {"cidr": f"{node}/32"}}]}
    kubectl.apply(policy("client", policyTypes=["Egress"], egress=[to_node]))
    eventually("the API and the node", reached, [True, False, True])
    kubectl("delete", "networkpolicy/client")


def test_other_namespace(target: Target) -> None:
    kubectl = target.kubectl
    other = replace(kubectl, namespace=f"{kubectl.namespace}-client")
    other("create", "namespace", other.namespace)
    other.apply(pod("client", IDLE))
    kubectl.apply(service("front"), pod("web", SERVE, {"ports": [HTTP]}))
    address = kubectl.ready_pods("web", 1)[0]["status"]["podIP"]

    def reached() -> set[bool]:
        name = f"front.{kubectl.namespace}.svc.cluster.local."
        return {connects(other, name), connects(other, address, 8080)}

    kubectl.apply(policy("web", ingress=[{"from": [{"namespaceSelector": {}}]}]))
    eventually("the policy to open the pod", reached, {True})
    kubectl("delete", "networkpolicy/web")
    eventually("the namespace to be closed", reached, {False})
    target.hosts[0].cli("namespace", "set", kubectl.namespace, "--open", "true")
    eventually("the namespace to be open", reached, {True})
    kubectl.apply(policy("web"))
    eventually("the policy to close the pod", reached, {False})
    kubectl("delete", "networkpolicy/web")
    other("delete", "pod/client", "--wait=false")


def test_service_members(target: Target) -> None:
    kubectl = target.kubectl
    unready = {"ports": [HTTP], "readinessProbe": {"tcpSocket": {"port": 1}}}
    kubectl.apply(
        service("front"),
        service("each", clusterIP="None", publishNotReadyAddresses=True),
        pod("web", SERVE, unready, hostname="one", subdomain="each"),
        pod("client", IDLE),
    )
    name = f"one.each.{kubectl.namespace}.svc.cluster.local."
    eventually("the pod's name", lambda: connects(kubectl, name, 8080), True)
    assert not connects(kubectl, "front")
    kubectl("label", "pod/web", "app=other", "--overwrite")
    eventually("the pod to leave the Service", lambda: connects(kubectl, name, 8080), False)
