"""Upgrade checks for releases that have cluster volumes, secrets and the cluster network."""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import permutations, product
from pathlib import Path

from .common import Failure, Report, expect, image_name, run, wait_until
from .upgrade_cluster import IMAGE, Node, pinned_to

IDLE = ["sh", "-c", "trap exit TERM; sleep 1h & wait"]
SERVER = ["sh", "-c", "trap exit TERM; httpd -fh /data & wait"]
CLAIM = "shared-uploads"
PODS = ["gallery.1", "gallery.2"]
MANIFESTS = f"""
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {CLAIM}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Mi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gallery
spec:
  replicas: 2
  selector:
    matchLabels:
      app: gallery
  template:
    metadata:
      labels:
        app: gallery
    spec:
      containers:
        - name: gallery
          image: {image_name("store")}
          imagePullPolicy: Never
          command: {json.dumps(IDLE)}
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {CLAIM}
"""


class Features:
    """Creates its workloads on the old version, and checks them as the nodes are upgraded."""

    def __init__(self, nodes: list[Node], scratch: Path) -> None:
        self.nodes = nodes
        self.scratch = scratch
        self.old_version = nodes[0].cli("--version").stdout
        # Version 0.1 could split a claim between nodes, and had no lifecycle hooks.
        self.is_from_0_1 = nodes[0].is_version_0_1()
        self.claim_homes = self._deploy_claim() if self.is_from_0_1 else {}
        nodes[0].cli("secret", "create", "password", "-", stdin="secret\n")
        nodes[0].cli("config", "create", "settings", "-", stdin="config\n")
        nodes[0].cli("secret", "create", "rotated", "-", stdin="initial")
        nodes[0].cli(
            "run", "-d", "--name", "rotated", "--global", "--secret=rotated", *IMAGE, *IDLE
        )
        for node in nodes:
            self._start(f"steady-{node.name}", node, "--secret=password", "--config=settings")
            write = ["sh", "-c", f"echo {node.name} >/data/rows"]
            node.cli(
                "run", "--rm", *pinned_to(node), "-v", f"unused-{node.name}:/data", *IMAGE, *write
            )
        self._start("mover", nodes[-1])
        self.moved_rows = "mover\n"
        self.pids = self._pids()

    def check_stage(self, report: Report, stage: str, upgraded: int) -> None:
        new, old = self.nodes[:upgraded], self.nodes[upgraded:]
        if new:
            with report.test(f"{stage}: the network daemon of {new[-1].name} is the new binary"):
                eventually(
                    "one new daemon", partial(daemons_are_current, new[-1]), [True], timeout=20
                )
            with report.test(f"{stage}: the two releases report different versions"):
                self._check_versions(new, old)
        with report.test(f"{stage}: old containers reach each other by name"):
            for source, target in permutations(self.nodes, 2):
                job = f"steady-{target.name}"
                fetch = f"timeout 3 wget -qO- http://{job}/rows"
                page = partial(shell, source, f"steady-{source.name}.1", fetch)
                # Replacing a released daemon interrupts the tunnel briefly.
                eventually(f"{job} from {source.name}", page, f"{job}\n", timeout=10)
        with report.test(f"{stage}: old volumes are current and have their data"):
            for node in self.nodes:
                self._check_volume(f"steady-{node.name}", {node.name: f"steady-{node.name}\n"})
                self._check_volume(f"unused-{node.name}", {node.name: f"{node.name}\n"})
        if self.is_from_0_1:
            with report.test(f"{stage}: a split claim keeps both copies"):
                self._check_claim()
        if new and old:
            for age, target in [("a new", new[-1]), ("an old", old[-1])]:
                with report.test(f"{stage}: a volume moves to {age} node"):
                    self._check_move(target)
        if new and self.is_from_0_1:
            with report.test(f"{stage}: a pod with a hook needs all nodes upgraded"):
                self._check_new_pod(new[-1], is_mixed=bool(old))
        for client in new[-1:] + old[-1:]:
            with report.test(f"{stage}: a secret updated at {client.name} reaches every replica"):
                self._check_rotation(client, f"{stage} at {client.name}")
        with report.test(f"{stage}: services keep their secrets, configs and pids"):
            for node in self.nodes:
                files = shell(node, f"steady-{node.name}.1", "cat /run/secrets/password /settings")
                expect(f"files on {node.name}", files, "secret\nconfig\n")
            expect("pids", self._pids(), self.pids)

    def check_upgraded(self, report: Report) -> None:
        if not self.is_from_0_1:
            return
        with report.test("status names the split claim"):
            for node in self.nodes:
                wait_until(f"a warning at {node.name}", partial(warns_of_claim, node), timeout=20)
        with report.test("the split claim keeps both copies when its pods restart"):
            self.nodes[0].cli("restart", "gallery")
            self._check_claim()

    def _check_new_pod(self, client: Node, *, is_mixed: bool) -> None:
        container = {"name": "main", "image": image_name("store"), "command": IDLE}
        hook = {"lifecycle": {"preStop": {"exec": {"command": ["true"]}}}}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hooked"}}
        file = self.scratch / "hooked.yaml"
        file.write_text(json.dumps({**pod, "spec": {"containers": [{**container, **hook}]}}))
        result = client.cli("deploy", file, check=False)
        expect(f"a refusal ({result.stderr})", result.returncode != 0, is_mixed)

    def _start(self, job: str, home: Node, *flags: str) -> None:
        """Start a service with a volume of the same name, and write that name to the volume."""
        client = self.nodes[0]
        client.cli("volume", "create", job, "--node", home.name)
        eventually(f"the volume {job}", partial(copies, client, job), [(home.name, "current")])
        client.cli(
            "run",
            "-d",
            "--name",
            job,
            "--replicas=1",
            "-v",
            f"{job}:/data",
            *flags,
            *IMAGE,
            *SERVER,
        )
        eventually(job, partial(home.running_on, job), [home.name])
        shell(home, f"{job}.1", f"echo {job} >/data/rows")

    def _deploy_claim(self) -> dict[str, str]:
        """Return each pod's node. The first and the last node are of mixed versions the longest."""
        first, middle, last = self.nodes
        manifests = self.scratch / "gallery.yaml"
        manifests.write_text(MANIFESTS)
        middle.cli("node", "cordon", middle.name)
        first.cli("deploy", manifests)
        eventually(
            "a pod on each of two nodes",
            lambda: sorted(first.running_on("gallery")),
            [first.name, last.name],
        )
        middle.cli("node", "uncordon", middle.name)
        for pod in PODS:
            shell(first, pod, f"echo {pod} >/data/rows")
        return {task["task"]: task["node_name"] for task in first.items("ps", "gallery")}

    def _pids(self) -> dict[str, set[int]]:
        tasks = [*self.claim_homes, *(f"steady-{node.name}.1" for node in self.nodes)]
        tables = {task: self.nodes[0].items("top", task) for task in tasks}
        return {
            task: {row["pid"] for row in rows if row["command"].startswith("sh -c trap")}
            for task, rows in tables.items()
        }

    def _check_volume(self, volume: str, rows_by_home: dict[str, str]) -> None:
        archive = self.scratch / "export.tar"
        current = [(home, "current") for home in sorted(rows_by_home)]
        for client, (home, rows) in product(self.nodes, rows_by_home.items()):
            eventually(f"{volume} at {client.name}", partial(copies, client, volume), current)
            client.cli("volume", "export", volume, "--node", home, "-o", archive)
            expect(f"{volume} on {home}", run("tar", "-xOf", archive).stdout, rows)

    def _check_claim(self) -> None:
        self._check_volume(CLAIM, {home: f"{pod}\n" for pod, home in self.claim_homes.items()})
        for pod in PODS:
            eventually(pod, partial(shell, self.nodes[0], pod, "cat /data/rows"), f"{pod}\n")

    def _check_move(self, target: Node) -> None:
        target.cli("volume", "move", "mover", target.name)
        eventually("the service to follow", partial(target.running_on, "mover"), [target.name])
        shell(target, "mover.1", f"echo {target.name} >>/data/rows")
        self.moved_rows += f"{target.name}\n"
        self._check_volume("mover", {target.name: self.moved_rows})

    def _check_rotation(self, client: Node, value: str) -> None:
        def values() -> list[tuple[str, str]]:
            return sorted(
                (task["node_name"], shell(client, task["task"], "cat /run/secrets/rotated"))
                for task in client.items("ps", "rotated")
                if task["state"] == "running"
            )

        client.cli("secret", "update", "rotated", "-", stdin=value)
        eventually("the new value", values, [(node.name, value) for node in self.nodes])

    def _check_versions(self, new: list[Node], old: list[Node]) -> None:
        client = new[-1]
        version = client.cli("--version").stdout
        match = re.match(r"starling \d+\.\d+\.\d+ \((\S+)\)", version)
        if not match or version == self.old_version:
            raise Failure(f"expected a new version with its commit, got {version!r}")

        def with_new_commit() -> list[str]:
            views = [client.json("node", "inspect", node.name) for node in new + old]
            return [view["name"] for view in views if view.get("commit") == match[1]]

        eventually("the nodes' commits", with_new_commit, [node.name for node in new], timeout=20)


def eventually(
    what: str, actual: Callable[[], object], expected: object, timeout: float = 60
) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, timeout)


def shell(client: Node, task: str, script: str) -> str:
    return client.cli("exec", task, "sh", "-c", script).stdout


def copies(client: Node, volume: str) -> list[tuple[str, str]]:
    view = client.json("volume", "inspect", volume)
    return sorted((copy["node"], copy["state"]) for copy in view["copies"])


def warns_of_claim(node: Node) -> bool:
    return any(CLAIM in warning for warning in node.json("status")["warnings"])


def daemons_are_current(node: Node) -> list[bool]:
    """Return, for each network daemon of the node, whether it runs the installed binary."""
    found = []
    for pid in run("pgrep", "--exact", "starling-net", check=False).stdout.split():
        process = Path("/proc", pid)
        with suppress(FileNotFoundError, ProcessLookupError):
            if bytes(node.data) in (process / "cmdline").read_bytes():
                found.append((process / "exe").samefile(node.binary))
    return found
