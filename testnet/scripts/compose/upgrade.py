"""Upgrade checks for a Compose project that the old version deployed from a guarded directory."""

import json
import os
import re
from pathlib import Path

from ..common import Failure, Report, expect, image_name, run
from ..common.command import Result
from ..upgrade_cluster import Node
from ..upgrade_features import IDLE

# Nodes guard it as they do /home, and covering it hides nothing that the test needs.
GUARDED = Path("/var/local")
# The services with data at /data, and their mounts.
STORES = {
    "seeded": "./data:/data",
    "named": "rows:/data",
    "anonymous": "/data",
}


class OldProject:
    """Call `enter_private_namespaces` first."""

    def __init__(self, nodes: list[Node], scratch: Path) -> None:
        self.client = nodes[0]
        (scratch / "guarded").mkdir()
        run("mount", "--bind", scratch / "guarded", GUARDED)
        self.directory = GUARDED / "wiki"
        (self.directory / "data").mkdir(parents=True)
        for name in ("data/seed", "settings", "key"):
            (self.directory / name).write_text(name)
        self._define("1")
        # Version 0.1 had no home node, and seeded a volume from a guarded directory.
        self.is_from_0_1 = self.client.is_version_0_1()
        if self.is_from_0_1:
            self._compose("up", "--wait", "seeded")
            # The other services then run where a home node would not put them.
            self.client.cli("node", "cordon", self.client.name)
        self._compose("up", "--wait")
        self.client.cli("node", "uncordon", self.client.name)
        for name in STORES:
            self._shell(name, f"echo {name} >/data/rows; chown 999:999 /data/rows")
        self.nodes = self._nodes()
        self.start_times = self._start_times()

    def check_stage(self, report: Report, stage: str) -> None:
        with report.test(f"{stage}: an unchanged `compose up` restarts nothing"):
            self._compose("up", "-d")
            expect("nodes", self._nodes(), self.nodes)
            expect("start times", self._start_times(), self.start_times)
            self._check_rows()

    def check_upgraded(self, report: Report) -> None:
        with report.test("an old project keeps its data through a change, `down` and `up`"):
            self._define("2")
            self._compose("up", "-d")
            self._check_rows()
            self._compose("down")
            self._compose("up", "-d")
            self._check_rows()
            for name in STORES:
                expect(f"the node of {name}", self._nodes()[name], self.nodes[name])
        if self.is_from_0_1:
            with report.test("the steps that `up` prints move seeded data into the directory"):
                self._check_move()

    def _check_move(self) -> None:
        notes = self._compose("up", "-d").stderr
        if not (steps := re.search(r"starling compose down.*starling compose up -d", notes)):
            raise Failure(f"`up` printed no steps: {notes}")
        env = {**self.client.env, "PATH": f"{self.client.binary.parent}:{os.environ['PATH']}"}
        run(*self.client.prefix, "sh", "-ec", steps[0], env=env, cwd=self.directory)
        self._check_rows()
        self._shell("seeded", "touch /data/live")
        files = sorted(os.listdir(self.directory / "data"))
        expect("files in the directory", files, ["live", "rows", "seed"])
        expect("the steps are printed again", steps[0] in self._compose("up", "-d").stderr, False)

    def _define(self, version: str) -> None:
        once = {
            "image": image_name("store"),
            "pull_policy": "never",
            "command": IDLE,
            "environment": {"VERSION": version},
        }
        always = {**once, "restart": "always"}
        web = {
            "volumes": ["./settings:/settings:ro"],
            "ports": ["8090:80"],
            "secrets": ["key"],
            "networks": {"default": {"aliases": ["site"]}},
            "mem_limit": "64m",
        }
        stores = {name: {**always, "volumes": [mount]} for name, mount in STORES.items()}
        project = {
            "services": {"once": once, "web": {**always, **web}, **stores},
            "volumes": {"rows": {}},
            "secrets": {"key": {"file": "key"}},
        }
        (self.directory / "compose.yaml").write_text(json.dumps(project))

    def _compose(self, *args: str) -> Result:
        return self.client.cli("compose", *args, cwd=self.directory)

    def _shell(self, service: str, script: str) -> str:
        return self._compose("exec", "-T", service, "sh", "-ec", script).stdout

    def _nodes(self) -> dict[str, str]:
        tasks = json.loads(self._compose("ps", "--json").stdout)["items"]
        return {task["labels"]["com.docker.compose.service"]: task["node_name"] for task in tasks}

    def _start_times(self) -> dict[str, str]:
        return {name: self._shell(name, "cut -d' ' -f22 /proc/1/stat") for name in self.nodes}

    def _check_rows(self) -> None:
        for name in STORES:
            found = self._shell(name, "cat /data/rows; stat -c %u /data/rows").split()
            expect(f"the rows of {name} and their owner", found, [name, "999"])
