"""What a test runs against."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..common.hosts import Host
from ..frameworks.wire import Json
from .kubectl import Kubectl


@dataclass(frozen=True)
class Target:
    hosts: Sequence[Host]
    # In a namespace of the test's own.
    kubectl: Kubectl
    scratch: Path
    # The server is Kubernetes, whose virtual node has no exec and no Services.
    real: bool

    def tasks(self) -> list[Json]:
        """Return Starling's unfinished tasks in the test's namespace."""
        prefix = f"{self.kubectl.namespace}/"
        tasks = self.hosts[0].items("ps")
        return [it for it in tasks if it["task"].startswith(prefix) and not it["ended"]]

    def nodes(self) -> list[str]:
        """Return the node of each running task in the test's namespace."""
        return sorted(it["node_name"] for it in self.tasks() if it["state"] == "running")
