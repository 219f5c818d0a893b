"""Submits one description of a workload through each front end, and reports the HTTP status."""

import json
import re
from abc import ABC, abstractmethod
from dataclasses import dataclass, fields
from functools import cached_property

from ..common import Arg, Failure, expect, wait_until
from ..common.command import Result
from ..docker.client import Client, install_tools
from ..frameworks import messages
from ..frameworks.framework import Raw
from ..frameworks.wire import Json, Reply, bearer, request
from ..kubernetes.kubectl import IDLE, IMAGE, as_list, manifest, pod
from ..network.lab import background
from .lab import IDLE_COMMAND, Lab, expect_error

CODES = {403: "forbidden", 409: "port_taken"}
KUBERNETES_ONLY = ("node_port", "ingress_class", "issuer", "pull_secret")


@dataclass(frozen=True)
class Workload:
    """By default, a container that a restricted namespace allows."""

    image: str = IMAGE
    memory_limit: bool = True
    volume: str = ""
    network: str = ""
    # The job whose network namespace it joins.
    network_of: str = ""
    host_network: bool = False
    plain_port: int = 0
    ingress_port: int = 0
    node_port: int = 0
    protocol: str = "tcp"
    route: str = ""
    ingress_class: str = ""
    # The value of cert-manager's annotation.
    issuer: str = ""
    pull_secret: str = ""
    process: bool = False
    user: str = ""

    def changes(self) -> Json:
        """Return the fields that differ from their defaults."""
        values = [(field, getattr(self, field.name)) for field in fields(self)]
        return {field.name: value for field, value in values if value != field.default}

    def flags(self) -> dict[str, str]:
        """Return the repeatable flags of `starling run`."""
        ingress = f"published={self.ingress_port},target=80,mode=ingress,protocol={self.protocol}"
        flags = [
            (self.volume, "volume", f"{self.volume}:/data"),
            (self.network, "network", self.network),
            (self.network_of, "network", f"container:{self.network_of}"),
            (self.host_network, "network", "host"),
            (self.plain_port, "publish", f"{self.plain_port}:80/{self.protocol}"),
            (self.ingress_port, "publish", ingress),
            (self.route, "route", f"{self.route}:80"),
        ]
        return {name: text for wanted, name, text in flags if wanted}


class Caller:
    """The clients of a deployer that is limited to the namespace, or of an admin."""

    def __init__(self, lab: Lab, namespace: str, role: str = "deployer") -> None:
        self.lab = lab
        self.namespace = namespace
        self.role = role
        self.token = lab.admin_token if role == "admin" else lab.deployer(namespace)
        self._kubectl = lab.kubectl(self.token, namespace)
        self._docker_replies = lab.scratch / f"{namespace}-{role}.replies"

    def api(self, route: str, body: object = None) -> Reply:
        return self.lab.api(self.token, route, body)

    def kubectl(self, *args: Arg, stdin: str = "") -> Reply:
        result = self._kubectl.run("-v=6", *args, stdin=stdin, check=False)
        return _reply(result, re.findall(r'status="(101|[45]\d\d) ', result.stderr))

    def create(self, *objects: Json) -> Reply:
        return self.kubectl("create", "--validate=false", "-f-", stdin=as_list(*objects))

    def docker(self, *args: Arg, stdin: str = "") -> Reply:
        self._docker_replies.write_text("")
        result = self._docker.cli(*args, stdin=stdin, check=False)
        replies = self._docker_replies.read_text(errors="replace")
        return _reply(result, re.findall(r"HTTP/1\.1 ([45]\d\d) ", replies))

    @cached_property
    def _docker(self) -> Client:
        """The CLI prints no HTTP status, so a relay records the replies."""
        mounted = self.lab.docker_socket(self.namespace, self.role)
        relay = self._docker_replies.with_suffix(".sock")
        ends = [f"UNIX-LISTEN:{relay},fork", f"UNIX-CONNECT:{mounted}"]
        socat = background("socat", "-t30", "-R", self._docker_replies, *ends)
        self.lab.cluster.cleanup.enter_context(socat)
        wait_until("the relay", relay.exists, interval=0.02)
        return Client(install_tools(), relay, self.lab.scratch / "docker")


def _reply(result: Result, errors: list[str]) -> Reply:
    if result.returncode == 0:
        return Reply(200, result.stdout)
    if not errors:
        raise Failure(f"{result.args} failed without an HTTP error: {result.stderr[-1000:]}")
    return Reply(int(errors[-1]), result.stderr[-300:])


class FrontEnd(ABC):
    # The fields of a workload that it cannot express.
    lacks: tuple[str, ...] = KUBERNETES_ONLY
    # How many workloads it can submit at a time.
    concurrency = 8

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.lab = caller.lab

    @classmethod
    def expresses(cls, workload: Workload) -> bool:
        return workload.changes().keys().isdisjoint(cls.lacks)

    @abstractmethod
    def submit(self, name: str, workload: Workload) -> Reply: ...

    def expect_refusal(self, what: str, reply: Reply, status: int) -> None:
        reply.expect(what, status)


class Jobs(FrontEnd):
    def submit(self, name: str, workload: Workload) -> Reply:
        job: Json = {"name": name, "replicas": 1, "command": IDLE_COMMAND}
        job |= {"exec": True} if workload.process else {"image": workload.image}
        job |= {flag: [text] for flag, text in workload.flags().items()}
        if workload.memory_limit:
            job["memory"] = "64m"
        if workload.user:
            job["user"] = workload.user
        return self.caller.api("POST /v1/jobs", job)

    def expect_refusal(self, what: str, reply: Reply, status: int) -> None:
        expect_error(what, reply, status, CODES[status])


class Compose(Jobs):
    def submit(self, name: str, workload: Workload) -> Reply:
        flags = workload.flags()
        service: Json = {"command": IDLE_COMMAND, "restart": "always"}
        project: Json = {"name": name, "services": {"main": service}}
        service |= {"x-starling": {"exec": True}} if workload.process else {"image": workload.image}
        if workload.memory_limit:
            service["mem_limit"] = "64m"
        if workload.user:
            service["user"] = workload.user
        if workload.volume:
            service["volumes"] = [flags["volume"]]
            project["volumes"] = {workload.volume: {"external": True}}
        if workload.network:
            service["networks"] = [workload.network]
            project["networks"] = {workload.network: {"external": True}}
        elif "network" in flags:
            service["network_mode"] = flags["network"]
        if port := workload.plain_port or workload.ingress_port:
            mapping = {"published": port, "target": 80, "protocol": workload.protocol}
            service["ports"] = [mapping | {"mode": "host" if workload.plain_port else "ingress"}]
        if workload.route:
            service["x-starling"] = {"route": [flags["route"]]}
        text = "".join(f"{key}: {json.dumps(section)}\n" for key, section in project.items())
        reply = self.caller.api("POST /v1/apply", {"file": text})
        if reply.status == 200:
            errors = [item["error"] for item in reply.json()["items"] if item.get("error")]
            expect("errors under status 200", errors, [])
        return reply


class Kubernetes(FrontEnd):
    lacks = ("network", "network_of", "process")

    def submit(self, name: str, workload: Workload) -> Reply:
        protocol = {"protocol": workload.protocol.upper()}
        if workload.node_port:
            port = {"port": 80, "nodePort": workload.node_port}
            return self.caller.create(_service(name, "NodePort", port | protocol))
        if workload.ingress_port:
            port = {"port": workload.ingress_port, "targetPort": 80}
            return self.caller.create(_service(name, "LoadBalancer", port | protocol))
        if workload.route:
            service = _service(name, "ClusterIP", {"port": 80})
            return self.caller.create(service, _ingress_of(name, workload))
        container: Json = {"image": workload.image}
        spec: Json = {"hostNetwork": workload.host_network}
        if workload.memory_limit:
            container["resources"] = {"limits": {"memory": "64Mi"}}
        if workload.plain_port:
            container["ports"] = [{"containerPort": 80, "hostPort": workload.plain_port} | protocol]
        if workload.volume:
            container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
            claim = {"claimName": workload.volume}
            spec["volumes"] = [{"name": "data", "persistentVolumeClaim": claim}]
        if workload.pull_secret:
            spec["imagePullSecrets"] = [{"name": workload.pull_secret}]
        return self.caller.create(pod(name, IDLE, container, **spec))


def claim(name: str) -> Json:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return manifest("PersistentVolumeClaim", name, spec=spec)


def ingress(
    name: str, services: dict[str, str], annotations: Json | None = None, **spec: object
) -> Json:
    """`services` has the backend of each `HOST[/PATH]`."""
    rules = []
    for route, service in services.items():
        host, _, path = route.partition("/")
        backend = {"service": {"name": service, "port": {"number": 80}}}
        paths = [{"path": f"/{path}", "pathType": "Prefix", "backend": backend}]
        rules.append({"http": {"paths": paths}} | ({} if host == "*" else {"host": host}))
    metadata = {"name": name, "annotations": annotations or {}}
    return manifest("Ingress", name, metadata=metadata, spec={"rules": rules, **spec})


def _ingress_of(name: str, workload: Workload) -> Json:
    spec: Json = {"ingressClassName": workload.ingress_class} if workload.ingress_class else {}
    annotations = {}
    if workload.issuer:
        annotations["cert-manager.io/issuer"] = workload.issuer
        spec["tls"] = [{"hosts": [workload.route.partition("/")[0]], "secretName": name}]
    return ingress(name, {workload.route: name}, annotations, **spec)


def _service(name: str, kind: str, port: object) -> Json:
    spec = {"type": kind, "selector": {"app": name}, "ports": [port]}
    return manifest("Service", name, spec=spec)


def _mesos_container(workload: Workload) -> Json:
    """Return the `container` field, which Mesos and Marathon share."""
    if workload.process:
        return {}
    if workload.host_network:
        return {"container": messages.docker(workload.image, network="HOST")}
    parameters = [{"key": flag, "value": text} for flag, text in workload.flags().items()]
    return {"container": messages.docker(workload.image, network="BRIDGE", parameters=parameters)}


class Marathon(FrontEnd):
    def submit(self, name: str, workload: Workload) -> Reply:
        app: Json = {"id": name, "cmd": IDLE, "cpus": 0.1, "portDefinitions": []}
        app |= {"mem": 64 if workload.memory_limit else 0, **_mesos_container(workload)}
        if workload.user:
            app["user"] = workload.user
        return request(self.lab.first.marathon, "POST", "/v2/apps", app, bearer(self.caller.token))


class Mesos(FrontEnd):
    lacks = (*KUBERNETES_ONLY, "memory_limit")
    concurrency = 1

    @cached_property
    def _framework(self) -> Raw:
        return Raw(self.lab, self.lab.first, self.caller.token)

    def submit(self, name: str, workload: Workload) -> Reply:
        """The reply has the task's final status, and the code 200 if the task succeeded."""
        command = {"value": "true"} | ({"user": workload.user} if workload.user else {})
        task = messages.task(name, command, **_mesos_container(workload))
        port = workload.plain_port or None
        task["resources"] = messages.resources(port=port)
        offer = self._framework.offer(
            self.lab.first,
            lambda offer: (
                messages.amount(offer, "cpus") > 1 and port in (None, *messages.ports(offer))
            ),
        )
        self._framework.accept(offer, messages.launch(offer, task))
        status = self._framework.final_status(name)
        summary = json.dumps({key: status.get(key) for key in ("state", "message")})
        return Reply(200 if status["state"] == "TASK_FINISHED" else 400, summary)

    def expect_refusal(self, what: str, reply: Reply, status: int) -> None:
        expect(f"state of {what} ({reply.text})", json.loads(reply.text)["state"], "TASK_ERROR")


class Docker(FrontEnd):
    lacks = (*KUBERNETES_ONLY, "route", "process")
    concurrency = 1

    def submit(self, name: str, workload: Workload) -> Reply:
        flags = [f"--{flag}={text}" for flag, text in workload.flags().items()]
        if workload.ingress_port:
            command = ["service", "create", "--no-resolve-image", "--limit-memory=64m"]
        else:
            command = ["run", *(["--memory=64m"] if workload.memory_limit else [])]
        flags += ["-d", f"--name={name}"]
        return self.caller.docker(*command, *flags, workload.image, *IDLE_COMMAND)


FRONT_ENDS: list[type[FrontEnd]] = [Jobs, Compose, Kubernetes, Marathon, Mesos, Docker]
