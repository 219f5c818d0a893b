"""What a test runs against."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from ..common.hosts import Host
from ..frameworks.wire import Json
from .kubectl import Kubectl, write_kubeconfig


@dataclass(frozen=True)
class Target:
    hosts: Sequence[Host]
    # In a namespace of the test's own.
    kubectl: Kubectl
    scratch: Path
    # The server is Kubernetes, whose virtual node has no exec and no Services.
    real: bool

    def client(self, role: str, host: Host | None = None, *, limited: bool = False) -> Kubectl:
        """Return a client with a new token, which `limited` confines to the test's namespace."""
        host = host or self.hosts[0]
        file = self.scratch / f"{host.name}-{role}{'-limited' if limited else ''}"
        flags = ["--namespace", self.kubectl.namespace] if limited else []
        return replace(self.kubectl, config=write_kubeconfig(host, file, "--role", role, *flags))

    def host_of(self, pod: str) -> Host:
        name = self.kubectl.read("pods", f"/{pod}")["spec"]["nodeName"]
        return next(host for host in self.hosts if host.name == name)

    def tasks(self) -> list[Json]:
        """Return Starling's unfinished tasks in the test's namespace."""
        prefix = f"{self.kubectl.namespace}/"
        tasks = self.hosts[0].listed("tasks")
        return [it for it in tasks if it["task"].startswith(prefix) and not it["ended"]]

    def nodes(self) -> list[str]:
        """Return the node of each running task in the test's namespace."""
        return sorted(it["node_name"] for it in self.tasks() if it["state"] == "running")
