"""Two hosts with every listener, and the steps that the tests share."""

import http.client
import json
import socket
import ssl
from pathlib import Path

from ..cluster import DOCKER_LISTEN, Cluster, Setup, install_clients, load_busybox
from ..common import apt_install, expect, wait_until
from ..common.hosts import wait_for_members
from ..docker.registry import REGISTRY_PACKAGES
from ..frameworks.install import PROGRAMS, Clients
from ..frameworks.mesos import Mesos, Node
from ..frameworks.wire import TIMEOUT, Headers, Json, Reply, bearer, request
from ..kubernetes.install import install_kubectl
from ..kubernetes.kubectl import IDLE, IMAGE, PORT, Kubectl

CPUS = 64
IDLE_COMMAND = ["sh", "-c", IDLE]
ON_FIRST = "node.hostname==n1"


class Member(Node):
    """A node that requires tokens, and has capacity for all jobs of a file."""

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        listeners = [flag for flag in self.flags if "-listen=" in flag]
        listeners += [f"--kube-listen={kubernetes_address(self)}", DOCKER_LISTEN]
        self.flags = [f"--cpus={CPUS}", "--memory=64Gi", "--trust-jobs", *listeners]


def kubernetes_address(node: Node) -> str:
    return f"{node.address}:{PORT}"


def certificate(node: Node) -> Path:
    return node.path(node.data / "http-cert.pem")


def install() -> None:
    apt_install("socat", *REGISTRY_PACKAGES)
    install_clients()


TWO_HOSTS = Setup(hosts=[Member] * 2, disk_bytes=1 << 30, install=install, prepare=load_busybox)


class Lab(Mesos):
    """`team` is the token of a deployer that is limited to the namespace `team`."""

    def __init__(self, cluster: Cluster) -> None:
        nodes = [host for host in cluster.hosts if isinstance(host, Node)]
        no_libraries = Clients(cluster.scratch, cluster.scratch, cluster.scratch, PROGRAMS)
        super().__init__(nodes, no_libraries, cluster.scratch)
        self.cluster = cluster
        self.first, self.second = nodes
        for node in nodes:
            node.id = node.read("status")["node"]
        self.team = self.deployer("team")
        self.host_directory = cluster.write("host", {"file": ""})
        # This flag makes a job admin-only.
        self.bind_mount = f"--volume={self.host_directory}:/host:ro"

    def deployer(self, namespace: str, *flags: str) -> str:
        return self.create_token("deployer", f"--namespace={namespace}", *flags)

    def api(self, token: str, route: str, body: object = None, node: Node | None = None) -> Reply:
        """Send a request such as `GET /v1/jobs` over HTTPS."""
        node = node or self.first
        method, path = route.split()
        tls = ssl.create_default_context(cafile=certificate(node))
        return request(node.https, method, path, body, bearer(token), tls)

    def kubectl(self, token: str, namespace: str) -> Kubectl:
        server = {
            "server": f"https://{kubernetes_address(self.first)}",
            "certificate-authority": str(certificate(self.first)),
        }
        config = {
            "clusters": [{"name": "lab", "cluster": server}],
            "users": [{"name": "lab", "user": {"token": token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
            "current-context": "lab",
        }
        file = self.scratch / f"{hash(token)}.kubeconfig"
        file.write_text(json.dumps(config))
        return Kubectl(install_kubectl(), file, namespace)

    def start(
        self, job: str, *flags: str, image: str = IMAGE, script: str = IDLE, node: str = "n1"
    ) -> None:
        """Start the service NAMESPACE/NAME as an admin."""
        namespace, name = job.split("/")
        options = [f"--namespace={namespace}", f"--name={name}", "--replicas=1"]
        options += [f"--constraint=node.hostname=={node}", "--stop-timeout=0", *flags]
        self.cli("run", "-d", *options, image, "sh", "-c", script)
        self.wait_until_running(job)

    def wait_until_running(self, job: str) -> None:
        wait_until(f"{job} to run", lambda: self.first.running_on(job), TIMEOUT)

    def docker_socket(self, namespace: str, role: str) -> Path:
        """Start a container that mounts the Docker socket, and return the path of that mount."""
        inside = "/var/run/docker.sock"
        service = {
            "image": IMAGE,
            "command": IDLE_COMMAND,
            "volumes": [f"{inside}:{inside}"],
            "deploy": {"placement": {"constraints": [ON_FIRST]}},
            "x-starling": {"docker-socket": role},
        }
        files = {"compose.yaml": json.dumps({"services": {"socket": service}})}
        file = self.cluster.write(role, files) / "compose.yaml"
        self.cli("compose", "--file", file, "--namespace", namespace, "up", "-d")
        job = f"{namespace}/{role}-socket"
        self.wait_until_running(job)
        pid = self.first.items("top", f"{job}.1")[0]["pid"]
        return self.first.path(Path(f"/proc/{pid}/root{inside}"))

    def used(self, namespace: str, node: Node | None = None) -> Json:
        """Return what `quota ls` counts for the namespace."""
        quotas = (node or self.first).items("quota", "ls")
        return next((quota["used"] for quota in quotas if quota["namespace"] == namespace), {})

    def restart_agents(self) -> None:
        """Stop both before starting either, so that the state comes from disk."""
        for node in self.nodes:
            node.cli("down")
        for node in self.nodes:
            node.up()
        wait_for_members(self.nodes)


def connect(node: Node, address: str | Path) -> socket.socket:
    """Connect to a listener or a Unix socket of the node, with TLS if it needs that."""
    if isinstance(address, Path):
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(TIMEOUT)
        connection.connect(str(address))
        return connection
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), TIMEOUT)
    if address not in (node.https, kubernetes_address(node)):
        return connection
    tls = ssl.create_default_context(cafile=certificate(node))
    return tls.wrap_socket(connection, server_hostname=host)


def request_head(route: str, headers: Headers) -> bytes:
    fields = (f"{name}: {text}" for name, text in {"Host": "localhost", **headers}.items())
    return "\r\n".join([f"{route} HTTP/1.1", *fields, "", ""]).encode()


def expect_success(what: str, reply: Reply) -> Reply:
    expect(f"{what} succeeds ({reply.status} {reply.text[-500:]})", reply.status // 100 == 2, True)
    return reply


def expect_error(what: str, reply: Reply, status: int, code: str) -> None:
    """Check an error reply of /v1."""
    expect(f"code of {what}", json.loads(reply.expect(what, status).text)["error"]["code"], code)


def read_reply(connection: socket.socket) -> Reply:
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        return Reply(response.status, response.read().decode(errors="replace"))
