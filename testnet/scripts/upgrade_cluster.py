"""A cluster in which every node has its own network namespace and its own copy of the binary."""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .common import Agent, expect, image_name, run, wait_until

IMAGE = ["--pull", "never", image_name("store")]
GATEWAY = "192.0.2.254"
# Overcommitted, so that placement does not depend on the size of this machine.
CAPACITY = ["--cpus", "8", "--memory", "8Gi"]


class Node(Agent):
    def __init__(self, number: int, scratch: Path) -> None:
        name = f"n{number}"
        namespace = scratch / f"{name}.net"
        enter = ["nsenter", f"--net={namespace}"]
        super().__init__(scratch / name / "starling", scratch / name, name, CAPACITY, enter)
        self.address = f"192.0.2.{number}"
        namespace.touch()
        run("unshare", f"--net={namespace}", "true")
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", namespace)
        run("ip", "link", "set", name, "master", "lan", "up")
        setup = (
            f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
            f"route add default via {GATEWAY}\n"
        )
        run(*enter, "ip", "-batch", "-", stdin=setup)

    def install(self, binary: Path) -> None:
        """Replace the file as a package manager does. Running supervisors keep the deleted one."""
        staged = self.binary.with_suffix(".new")
        shutil.copy(binary, staged)
        staged.rename(self.binary)

    def upgrade(self, binary: Path) -> None:
        self.install(binary)
        self.cli("down")
        self.cli("up")
        agent = Path(f"/proc/{self.json('status')['pid']}/exe")
        expect("the agent runs the new binary", agent.samefile(self.binary), True)

    def is_version_0_1(self) -> bool:
        return self.cli("--version").stdout.startswith("starling 0.1.")

    def state_hash(self) -> str | None:
        reply = run("curl", "-fsS", "--unix-socket", self.socket, "http://localhost/v1/state")
        state_hash: str | None = json.loads(reply.stdout)["hash"]
        return state_hash


def pinned_to(node: Node) -> list[str]:
    return ["--constraint", f"node.hostname=={node.name}"]


@contextmanager
def cluster(binary: Path, size: int, scratch: Path) -> Iterator[list[Node]]:
    """Form a cluster on a new bridge. Call `enter_private_namespaces` first."""
    run("ip", "link", "add", "lan", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "lan")
    nodes = [Node(number, scratch) for number in range(1, size + 1)]
    for node in nodes:
        node.install(binary)
    with ExitStack() as agents:
        founder = agents.enter_context(nodes[0])
        for node in nodes[1:]:
            agents.push(node)
            token = founder.cli("invite", "-q").stdout.strip()
            node.cli("join", token, "--name", node.name, "--mdns=false", *node.flags)
        wait_for_members(nodes)
        yield nodes


def wait_for_members(nodes: list[Node]) -> None:
    def connected() -> bool:
        for node in nodes:
            members = node.json("node", "ls")["items"]
            states = [member["state"] for member in members]
            expect(f"members seen by {node.name}", states, ["ready"] * len(nodes))
        return True

    wait_until("all nodes to see each other", connected)
