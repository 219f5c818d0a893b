"""Runs kubectl against one server and namespace, and builds manifests."""

import base64
import json
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from ..common import Arg, expect, run, wait_until
from ..common.command import Result
from ..common.hosts import Host
from ..frameworks.wire import Json, Reply, bearer, request

EXAMPLES = Path(__file__).parents[3] / "node/examples"
WEB = EXAMPLES / "kubernetes-web.yaml"
# Kubernetes always pulls the tag `latest`.
IMAGE = "busybox:1.37"
PORT = 6443
LISTEN = f"--kube-listen=0.0.0.0:{PORT}"
TIMEOUT = 60
IDLE = "trap exit TERM; sleep 1d & wait"
SERVE = "mkdir -p /www; hostname >/www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait"
READY = {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}}
HOSTNAME = "kubernetes.io/hostname"
DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
RBAC = "rbac.authorization.k8s.io"
# Starts the warning about a violation that version 0.1.0 accepted.
TOLERATED = "Kubernetes would refuse"
API_VERSIONS = {
    "ClusterRole": f"{RBAC}/v1",
    "ClusterRoleBinding": f"{RBAC}/v1",
    "CronJob": "batch/v1",
    "DaemonSet": "apps/v1",
    "Deployment": "apps/v1",
    "Eviction": "policy/v1",
    "Ingress": "networking.k8s.io/v1",
    "Job": "batch/v1",
    "PodDisruptionBudget": "policy/v1",
    "Role": f"{RBAC}/v1",
    "RoleBinding": f"{RBAC}/v1",
    "StatefulSet": "apps/v1",
    "StorageClass": "storage.k8s.io/v1",
}
WORKLOADS = ("cronjobs", "jobs", "daemonsets", "deployments", "statefulsets", "pods")


def eventually(
    what: str, actual: Callable[[], object], expected: object, interval: float | None = None
) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT, interval)


def stays(what: str, actual: Callable[[], object], expected: object, seconds: float = 1.5) -> None:
    """Check that something does not happen."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        time.sleep(0.4)
        expect(what, actual(), expected)


def write_kubeconfig(host: Host, file: Path, *flags: str) -> Path:
    """Create a token, and a client configuration for this host's listener."""
    server = f"https://{host.address}:{PORT}"
    file.write_text(host.cli("kubeconfig", "--server", server, *flags).stdout)
    return file


@dataclass(frozen=True)
class Kubectl:
    binary: Path
    config: Path
    namespace: str = "default"

    def argv(self, *args: Arg) -> list[Arg]:
        cache = self.config.with_name("kubectl-cache")
        options = [f"--kubeconfig={self.config}", f"--cache-dir={cache}"]
        return [self.binary, *options, f"--namespace={self.namespace}", *args]

    def run(self, *args: Arg, check: bool = True, stdin: str = "") -> Result:
        return run(*self.argv(*args), check=check, stdin=stdin, timeout=TIMEOUT + 10)

    def __call__(self, *args: Arg, stdin: str = "") -> str:
        return self.run(*args, stdin=stdin).stdout

    def apply(self, *objects: Json) -> None:
        self("apply", "-f", "-", stdin="\n".join(map(json.dumps, objects)))

    def patch(self, resource: str, change: Json) -> None:
        self("patch", resource, "-p", json.dumps(change))

    def sh(self, pod: str, script: str, container: str = "main") -> str:
        return self("exec", pod, "-c", container, "--", "sh", "-ec", script).strip()

    def containers(self, pod: str) -> dict[str, Json]:
        """Return the status of each container and init container by name."""
        status = self.read("pods", f"/{pod}")["status"]
        statuses = status.get("initContainerStatuses", []) + status.get("containerStatuses", [])
        return {container["name"]: container for container in statuses}

    def uids(self, *args: str) -> dict[str, str]:
        items = self.get(*args)["items"]
        return {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}

    def get(self, *args: str) -> Any:
        return json.loads(self("get", *args, "-o", "json"))

    def names(self, *args: str) -> list[str]:
        return sorted(it["metadata"]["name"] for it in self.get(*args)["items"])

    def listed(self, resource: str, query: str = "") -> list[str]:
        """Return what `names` does, without starting kubectl."""
        return sorted(item["metadata"]["name"] for item in self.read(resource, query)["items"])

    def table(self, *args: str) -> list[dict[str, str]]:
        """Return the rows that `kubectl get` prints, up to the first cell that has a space."""
        header, *rows = (line.split() for line in self("get", *args).splitlines())
        return [dict(zip(header, row, strict=False)) for row in rows]

    def wait(self, condition: str, *args: str) -> None:
        self("wait", f"--for={condition}", f"--timeout={TIMEOUT}s", *args)

    def wait_for_phase(self, pod: str, phase: str) -> None:
        self.wait(f"jsonpath={{.status.phase}}={phase}", f"pod/{pod}")

    def rollout(self, workload: str) -> None:
        self("rollout", "status", workload, f"--timeout={TIMEOUT}s")

    def ready_pods(self, app: str, count: int) -> list[Json]:
        """Wait until the app has exactly this many pods, all ready."""

        def ready() -> list[Json]:
            pods = self.read("pods", f"?labelSelector=app%3D{app}")["items"]
            expect("readiness", [is_ready(it) for it in pods], [True] * count)
            return list(pods)

        return wait_until(f"{count} pods of {app}", ready, TIMEOUT)

    def delete_pod(self, name: str) -> None:
        """Wait until the pod is gone. kubectl's own wait can mistake a quick successor for it."""
        uid = self.read("pods", f"/{name}")["metadata"]["uid"]
        self("delete", f"pod/{name}", "--wait=false")

        def is_gone() -> bool:
            return all(it["metadata"]["uid"] != uid for it in self.read("pods")["items"])

        wait_until(f"the pod {name} to be deleted", is_gone, TIMEOUT)

    def output(self, name: str, script: str, container: Json | None = None, **spec: object) -> str:
        """Run a script in a pod to completion and return its log."""
        self.apply(pod(name, script, container, **spec))

        def ended() -> str | None:
            phase = self.read("pods", f"/{name}")["status"]["phase"]
            return phase if phase in ("Succeeded", "Failed") else None

        phase = wait_until(f"the pod {name} to end", ended, TIMEOUT)
        log = self("logs", name)
        expect(f"phase of {name}, whose log is {log!r}", phase, "Succeeded")
        return log

    def read(self, resource: str, suffix: str = "") -> Any:
        """Read without starting kubectl, for waits and cleanup. `suffix` is /NAME or a query."""
        groups = {f"{kind.lower()}s": f"apis/{version}" for kind, version in API_VERSIONS.items()}
        scope = f"namespaces/{self.namespace}/" if self.namespace else ""
        path = f"/{groups.get(resource, 'api/v1')}/{scope}{resource}{suffix}"
        if "token" not in self._settings["users"][0]["user"]:
            return json.loads(self("get", "--raw", path))
        return self.request("GET", path).json()

    @property
    def _settings(self) -> Any:
        return _parse_config(self.binary, self.config, self.config.read_text())

    def kinds_in_use(self, *resources: str) -> str:
        """Return all of these resources as kubectl takes them, unless none has an object."""
        return ",".join(resources) if any(self.read(name)["items"] for name in resources) else ""

    def request(
        self, method: str, path: str, body: object = None, token: str | None = None
    ) -> Reply:
        config = self._settings
        cluster = config["clusters"][0]["cluster"]
        authority = base64.b64decode(cluster["certificate-authority-data"]).decode()
        headers = bearer(config["users"][0]["user"]["token"] if token is None else token)
        address = cluster["server"].removeprefix("https://")
        tls = ssl.create_default_context(cadata=authority)
        return request(address, method, path, body, headers, tls)

    def status(self, method: str, path: str, body: object = None, token: str | None = None) -> Json:
        """Send a request that must fail, and return its `Status`, which kubectl does not print."""
        reply = self.request(method, path, body, token)
        what = f"{method} {path} ({reply.text[:300]})"
        expect(f"{what} fails", reply.status >= 400 and reply.text.startswith("{"), True)
        status: Json = json.loads(reply.text)
        actual = [status.get(key) for key in ("kind", "status", "code")]
        expect(what, actual, ["Status", "Failure", reply.status])
        return status


@cache
def _parse_config(binary: Path, config: Path, _text: str) -> Any:
    view = ["config", "view", "--flatten", "-o", "json"]
    return json.loads(run(binary, f"--kubeconfig={config}", *view).stdout)


def is_ready(pod: Json) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def nodes_of(pods: list[Json]) -> list[str]:
    return sorted(pod["spec"]["nodeName"] for pod in pods)


def as_list(*objects: Json) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def manifest(kind: str, name: str, **fields: object) -> Json:
    metadata = {"name": name, "labels": {"app": name}}
    return {"apiVersion": API_VERSIONS.get(kind, "v1"), "kind": kind, "metadata": metadata} | fields


def shell(name: str, script: str, **fields: object) -> Json:
    return {"name": name, "image": IMAGE, "command": ["sh", "-ec", script], **fields}


def template(app: str, script: str, container: Json | None = None, **spec: object) -> Json:
    containers = [shell("main", script, **(container or {}))]
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": containers, **spec}}


def pod(name: str, script: str, container: Json | None = None, **spec: object) -> Json:
    spec = {"restartPolicy": "Never", **spec}
    return manifest("Pod", name, spec=template(name, script, container, **spec)["spec"])


def workload(kind: str, pods: Json, **spec: object) -> Json:
    """Return a Deployment, StatefulSet, DaemonSet or Job that is named after the template's app."""
    labels = pods["metadata"]["labels"]
    selector = {} if kind == "Job" else {"selector": {"matchLabels": labels}}
    return manifest(kind, labels["app"], spec={**selector, "template": pods, **spec})


def claim(name: str) -> Json:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    return manifest("PersistentVolumeClaim", name, spec=spec)


def mounts(*volumes: str) -> Json:
    """Return the container field that mounts each volume at /NAME."""
    return {"volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in volumes]}


def exec_probe(script: str, **fields: object) -> Json:
    return probe(exec={"command": ["sh", "-ec", script]}, **fields)


def probe(**fields: object) -> Json:
    return {"periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 1, **fields}
