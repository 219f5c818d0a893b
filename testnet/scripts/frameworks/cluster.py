"""Three hosts with all listeners. The first admits anonymous clients, the third has a fake GPU."""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from ..common import expect, image_archive, image_name, run, wait_until
from ..common.hosts import GATEWAY, Host, wait_for_members
from .install import Clients
from .wire import Json, Reply, bearer, request

CPUS = 4
MEMORY_MIB = 4096
DISK_BYTES = 1 << 30
ZK_PORT = 2181
IMAGE = image_name("busybox")
RACKS = ["east", "Zürich", "east"]
EXAMPLES = Path(__file__).parents[3] / "node/examples"


class Node(Host):
    def __init__(self, binary: Path, scratch: Path, number: int) -> None:
        super().__init__(binary, scratch, number, DISK_BYTES)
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
        pid = self.json("status")["pid"]
        run(*self.prefix, "sh", "-c", f"kill -KILL {pid}")
        wait_until("the agent to exit", lambda: not self.path(Path(f"/proc/{pid}")).exists())


class Cluster:
    def __init__(self, nodes: list[Node], clients: Clients, scratch: Path) -> None:
        self.nodes = nodes
        self.clients = clients
        self.scratch = scratch
        self.cli = nodes[0].cli
        self.zk_url = f"zk://{','.join(node.zk for node in nodes)}/mesos"
        # Unwound after each test.
        self.cleanup = ExitStack()
        self.token = self.create_token("deployer")
        self.admin_token = self.create_token("admin")

    def create_token(self, role: str, *flags: str) -> str:
        """Create a token and wait until every node accepts it."""
        token = self.cli("token", "create", "-q", "--role", role, *flags).stdout.strip()

        def accepted() -> list[Reply]:
            replies = [request(it.mesos, "GET", "/state", None, bearer(token)) for it in self.nodes]
            return [reply.expect("/state", 200) for reply in replies]

        wait_until("all nodes to accept the token", accepted, timeout=20, interval=0.02)
        return token

    def get(self, node: Node, path: str) -> Any:
        """Read an endpoint of the Mesos listener."""
        return request(node.mesos, "GET", path, None, bearer(self.token)).json()

    def tasks(self, label: str, ended: bool = False) -> list[Json]:
        """Return the native view of the tasks with a label, given as NAME or NAME=VALUE."""
        tasks = self.nodes[0].items("ps", "-a", "-f", f"label={label}")
        return [task for task in tasks if task["ended"] == ended]

    def wait_until_idle(self) -> None:
        """Wait until no node runs a task or holds an offer."""

        def idle() -> bool:
            for node in self.nodes:
                tasks = [task["task"] for task in node.items("ps") if not task["ended"]]
                expect(f"tasks seen by {node.name}", tasks, [])
                view = node.json("node", "inspect", node.name)
                expect(f"free capacity of {node.name}", view["free"], view["capacity"])
            return True

        wait_until("the cluster to be idle", idle, timeout=20, interval=0.05)


@contextmanager
def start_cluster(binary: Path, clients: Clients, scratch: Path) -> Iterator[Cluster]:
    """Call `enter_private_namespaces` first."""
    installed = Path(shutil.copy(binary, scratch / "starling"))
    run("ip", "link", "add", "lan", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "lan")
    nodes = [Node(installed, scratch, number) for number in (1, 2, 3)]
    with ExitStack() as cleanup:
        for node in nodes:
            cleanup.callback(_shut_down, node)
            node.power_on()
        nodes[0].up()
        for node in nodes[1:]:
            invitation = nodes[0].cli("invite", "-q").stdout.strip()
            node.cli("join", invitation, "--name", node.name, "--mdns=false", *node.flags)
        wait_for_members(nodes)
        for node, rack in zip(nodes, RACKS, strict=True):
            node.id = node.json("status")["node"]
            node.cli("node", "label", node.name, f"rack={rack}")
        nodes[0].cli("image", "load", "-i", image_archive("busybox"))
        yield Cluster(nodes, clients.copy_for_tasks(scratch), scratch)


def _shut_down(node: Node) -> None:
    try:
        if node.powered:
            node.cli("down", "--stop-tasks", check=False)
    finally:
        node.power_off()
