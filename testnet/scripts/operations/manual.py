"""Runs the shell blocks of the manual, on hosts that have the manual's names."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ..backups.machines import destroy
from ..cluster import Cluster, Setup
from ..common import Failure, run
from ..common.hosts import Host, shut_down

DOCS = Path(__file__).resolve().parents[3] / "node/docs"
TIMEOUT = 180
# Flags of `up` and `join` that suit a test machine, and that the manual does not give.
SETTINGS = {"STARLING_CPUS": "8", "STARLING_MEMORY": "8Gi", "STARLING_MDNS": "false"}


@dataclass(frozen=True)
class Block:
    """A shell block. Its first line names its hosts: `# On h2 and h3`."""

    section: str
    script: str

    @property
    def hosts(self) -> list[str]:
        first = self.script.splitlines()[0]
        if not re.fullmatch(r"# On h\d( and h\d)*", first):
            raise Failure(f"a block under {self.section!r} names no host: {first!r}")
        return re.findall(r"h\d", first)


def shell_blocks(page: str) -> list[Block]:
    """Return the page's `sh` blocks in order, each with the heading above it."""
    blocks, section = [], ""
    parts = r"^## ([^\n]+)$|^```(\w*)\n(.*?)^```$"
    for heading, language, text in re.findall(parts, (DOCS / page).read_text(), re.M | re.S):
        section = heading or section
        if language == "sh":
            blocks.append(Block(section, text))
    return blocks


class Machine(Host):
    """A host named hN, with a home directory on its disk and no agent yet."""

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        super().__init__(binary, scratch / "machines", number, disk_bytes)
        self.name = f"h{number}"
        self.home = self.disk / "home"
        self.env |= SETTINGS

    def power_on(self) -> None:
        super().power_on()
        self.path(self.home).mkdir(exist_ok=True)


class Site:
    """The machines of a reader who follows the manual."""

    def __init__(self, cluster: Cluster, variables: Mapping[str, str]) -> None:
        self._cluster = cluster
        self._binary = cluster.first.binary
        self._variables = dict(variables)
        self._machines: dict[str, Machine] = {}
        # The reader creates the cluster, so only the fixture's network is of use.
        for host in cluster.hosts:
            shut_down(host)
            destroy(host)

    def __getitem__(self, name: str) -> Machine:
        return self._machines[name]

    def install(self, *names: str) -> None:
        """Boot these hosts from empty disks. The old disk of such a host is destroyed."""
        for name in names:
            if name in self._machines:
                destroy(self[name])
                self[name].disk.rmdir()
            machine = Machine(self._binary, self._cluster.scratch, int(name[1:]), Setup.disk_bytes)
            self._machines[name] = machine
            self._cluster.hosts = list(self._machines.values())
            self._cluster.cleanup.callback(shut_down, machine)
            machine.power_on()

    def run(self, block: Block) -> str:
        """Run the block on each of its hosts, and return the output. Any failed command raises."""
        output = ""
        for machine in (self[name] for name in block.hosts):
            shell = ["bash", "-euo", "pipefail", "-c", block.script]
            path = f"{self._binary.parent}:/usr/sbin:/usr/bin:/sbin:/bin"
            env = {**machine.env, **self._variables, "PATH": path}
            argv = [*machine.prefix, "env", f"--chdir={machine.home}", *shell]
            result = run(*argv, env=env, timeout=TIMEOUT)
            print(block.script, result.stdout, result.stderr, sep="\n")
            output += result.stdout
        # The reader sets TOKEN to what `invite` printed.
        if token := re.search(r"sl1-\S+", output):
            self._variables["TOKEN"] = token[0]
        return output


class Page:
    """Runs a page's blocks in order, so that a test can cause faults between them."""

    def __init__(self, site: Site, name: str, without: str = "") -> None:
        self._site = site
        self.remaining = [block for block in shell_blocks(name) if block.section != without]

    def run_block(self, section: str) -> str:
        """Run the next block, which must be in this section."""
        if not self._is_next(section):
            raise Failure(f"the next block is not under {section!r}: {self.remaining[:1]}")
        return self._site.run(self.remaining.pop(0))

    def run(self, section: str) -> str:
        """Run the rest of this section, which must be next."""
        output = self.run_block(section)
        while self._is_next(section):
            output += self.run_block(section)
        return output

    def _is_next(self, section: str) -> bool:
        return bool(self.remaining) and self.remaining[0].section == section
