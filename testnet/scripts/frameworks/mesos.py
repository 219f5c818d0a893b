"""Three hosts with all listeners.

The first admits anonymous clients. The third has a fake GPU and runs with `--trust-jobs`.
"""

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from ..cluster import Cluster
from ..common import expect, image_name, run, wait_until
from ..common.hosts import Host
from .install import Clients
from .wire import Json, Reply, bearer, request

CPUS = 4
MEMORY_MIB = 4096
ZK_PORT = 2181
IMAGE = image_name("busybox")
RACKS = ["east", "Zürich", "east"]
EXAMPLES = Path(__file__).parents[3] / "node/examples"


class Node(Host):
    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch, number, disk_bytes)
        self.id = ""
        self.https = f"{self.address}:8443"
        self.mesos = f"{self.address}:5050"
        self.marathon = f"{self.address}:8080"
        self.zk = f"{self.address}:{ZK_PORT}"
        self.flags = [
            f"--cpus={CPUS}",
            f"--memory={MEMORY_MIB}Mi",
            f"--http-listen={self.https}",
            f"--mesos-listen={self.mesos}",
            f"--marathon-listen={self.marathon}",
            f"--zk-listen={self.zk}",
            f"--cdi={self.directory / 'cdi'}",
            *(["--allow-anonymous"] if number == 1 else []),
            *(["--trust-jobs"] if number == 3 else []),
        ]
        (self.directory / "cdi").mkdir()
        if number == 3:
            edits = {"deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/zero"}]}
            devices = [{"name": "0", "containerEdits": edits}]
            spec = {"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": devices}
            (self.directory / "cdi/gpus.json").write_text(json.dumps(spec))

    def power_on(self) -> None:
        super().power_on()
        # No name server is reachable, and lookups would wait for their timeout.
        resolver = self.directory / "resolv.conf"
        resolver.touch()
        if Path("/etc/resolv.conf").exists():
            run(*self.prefix, "mount", "--bind", resolver, "/etc/resolv.conf")

    def crash_agent(self) -> None:
        """Kill the agent and leave its tasks running."""
        pid = self.read("status")["pid"]
        run(*self.prefix, "sh", "-c", f"kill -KILL {pid}")
        wait_until(
            "the agent to exit", lambda: not self.path(Path(f"/proc/{pid}")).exists(), interval=0.2
        )


class Mesos:
    """One test's access to the listeners: its tokens, client libraries and cleanup."""

    def __init__(self, nodes: list[Node], clients: Clients, scratch: Path) -> None:
        self.nodes = nodes
        self.clients = clients
        self.scratch = scratch
        self.cli = nodes[0].cli
        self.zk_url = f"zk://{','.join(node.zk for node in nodes)}/mesos"
        # Unwound after each test.
        self.cleanup = ExitStack()
        self.token, self.admin_token = (
            self._wait_until_accepted(nodes[0].post("tokens", {"role": role})["token"])
            for role in ("deployer", "admin")
        )

    def create_token(self, role: str, *flags: str) -> str:
        """Create a token and wait until every node accepts it."""
        token = self.cli("token", "create", "-q", "--role", role, *flags).stdout.strip()
        return self._wait_until_accepted(token)

    def _wait_until_accepted(self, token: str) -> str:
        def accepted() -> list[Reply]:
            replies = [request(it.mesos, "GET", "/state", None, bearer(token)) for it in self.nodes]
            return [reply.expect("/state", 200) for reply in replies]

        wait_until("all nodes to accept the token", accepted, timeout=20, interval=0.02)
        return token

    def create_namespace(self, name: str, *policy: str) -> str:
        """Set a namespace's policy, wait until every node has it, and return a deployer's token."""
        self.cli("namespace", "set", name, "--reset", *policy)

        def replicated() -> bool:
            views = [node.read(f"namespaces/{name}")["policy"] for node in self.nodes]
            return all(view == views[0] for view in views)

        wait_until("all nodes to have the policy", replicated, timeout=20, interval=0.02)
        return self.create_token("deployer", "--namespace", name)

    def get(self, node: Node, path: str) -> Any:
        """Read an endpoint of the Mesos listener."""
        return request(node.mesos, "GET", path, None, bearer(self.token)).json()

    def tasks(self, label: str, ended: bool = False) -> list[Json]:
        """Return the native view of the tasks with a label, given as NAME or NAME=VALUE."""
        tasks = self.nodes[0].listed("tasks", all="true", labels=label)
        return [task for task in tasks if task["ended"] == ended]


def wait_until_idle(cluster: Cluster) -> None:
    """Wait until no node runs a task or holds an offer."""

    def idle() -> bool:
        for node in cluster.hosts:
            tasks = [task["task"] for task in node.listed("tasks") if not task["ended"]]
            expect(f"tasks seen by {node.name}", tasks, [])
            view = node.read(f"nodes/{node.name}")
            expect(f"free capacity of {node.name}", view["free"], view["capacity"])
        return True

    wait_until("the cluster to be idle", idle, timeout=20, interval=0.05)
