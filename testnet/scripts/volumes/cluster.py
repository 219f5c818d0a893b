"""The cluster that the scenarios share, and their common steps."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..common import Arg, Failure, expect, image_name, run, wait_until
from ..common.hosts import Host, wait_for_members

BUSYBOX = image_name("busybox")
RUN = ["run", "--pull", "never"]
TIMEOUT = 40
DROP_UDP = """table bridge no_udp {
    chain forward {
        type filter hook forward priority 0
        meta l4proto udp drop
    }
}
"""


def eventually(what: str, actual: Callable[[], object], expected: object) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT, interval=0.1)


def expect_error(host: Host, code: str, *args: Arg) -> None:
    result = host.cli(*args, "--json", check=False)
    command = " ".join(map(str, args))
    expect(f"`{command}` fails", result.returncode != 0, True)
    try:
        actual = json.loads(result.stderr.splitlines()[-1])["error"]["code"]
    except (IndexError, KeyError, ValueError) as error:
        raise Failure(f"`{command}` printed no error code: {result.stderr}") from error
    expect(f"error code of `{command}`", actual, code)


def record(file: str, text: str = "$STARLING_NODE") -> str:
    """Return a shell command that durably appends a line to a file in /data."""
    return f"echo {text} >>/data/{file}; sync /data/{file} /data"


def daemon(on_start: str = ":", on_stop: str = ":") -> list[str]:
    """Return the command of a task that runs until it is stopped."""
    script = f"stop() {{ {on_stop}; exit; }}; trap stop TERM; {on_start}; sleep 1d & wait"
    return ["sh", "-ec", script]


class Cluster:
    def __init__(self, hosts: Sequence[Host], scratch: Path, archives: Mapping[str, Path]) -> None:
        self.hosts = hosts
        self.scratch = scratch
        self.archives = archives

    @property
    def powered(self) -> list[Host]:
        return [host for host in self.hosts if host.powered]

    def create(self, volume: str, home: Host, *flags: str) -> None:
        """Create a volume through the first host, and wait until all hosts list it."""
        self.hosts[0].cli("volume", "create", volume, "--node", home.name, *flags)
        self.expect_copies(volume, [f"{home.name} current"])

    def service(
        self,
        name: str,
        *flags: Arg,
        on_start: str = ":",
        on_stop: str = ":",
        image: str = BUSYBOX,
        replicas: int = 1,
        through: Host | None = None,
    ) -> None:
        options = ["-d", "--name", name, "--replicas", str(replicas), *flags]
        (through or self.hosts[0]).cli(*RUN, *options, image, *daemon(on_start, on_stop))

    def batch(self, script: str, *flags: Arg) -> str:
        """Run a script to completion and return its output."""
        command = [*RUN, "--rm", *flags, BUSYBOX, "sh", "-ec", script]
        return self.hosts[0].cli(*command, timeout=TIMEOUT).stdout.strip()

    @contextmanager
    def cordoned(self, *hosts: Host) -> Iterator[None]:
        for host in hosts:
            host.cli("node", "cordon", host.name)
        yield
        for host in hosts:
            host.cli("node", "uncordon", host.name)

    @contextmanager
    def without_udp(self) -> Iterator[None]:
        """Drop UDP between the hosts, and wait until they have reconnected over TCP."""

        def transports() -> set[tuple[str, str | None]]:
            peers = [it for host in self.hosts for it in host.items("node", "ls") if not it["me"]]
            return {(it["state"], it.get("over")) for it in peers}

        run("nft", "-f", "-", stdin=DROP_UDP)
        try:
            # Two hosts that dialed each other at once can have both kinds of connection, and an
            # unused QUIC one lasts until its idle timeout. The last host to join has such pairs.
            self.hosts[-1].power_off()
            self.hosts[-1].boot()
            eventually("the hosts to use TCP", transports, {("ready", "tcp")})
            yield
        finally:
            run("nft", "delete table bridge no_udp")

    def volumes(self, host: Host | None = None) -> dict[str, dict[str, Any]]:
        """Return a host's list of volumes by the names that commands take."""
        items = (host or self.powered[0]).items("volume", "ls")
        return {
            f"{item['namespace']}/{item['name']}".removeprefix("default/"): item for item in items
        }

    def expect_copies(self, volume: str, expected: list[str]) -> None:
        """Wait until every running host lists exactly these copies, each as `NODE STATE`."""

        def listed(host: Host) -> list[str]:
            copies = self.volumes(host).get(volume, {"copies": []})["copies"]
            return sorted(f"{it['node']} {it['state']}" for it in copies)

        eventually(
            f"the copies of {volume}",
            lambda: {host.name: listed(host) for host in self.powered},
            {host.name: expected for host in self.powered},
        )

    def expect_file(self, name: str, expected: Mapping[str, str]) -> None:
        """Wait until exactly these hosts have a file of this name, once, with these words."""

        def on_disk() -> list[tuple[str, str]]:
            try:
                files = [(host.name, file) for host in self.powered for file in host.find(name)]
                return [(host, " ".join(file.read_text().split())) for host, file in files]
            except FileNotFoundError as error:
                raise Failure(f"{name} is being moved or deleted") from error

        eventually(f"the file {name} on the hosts' disks", on_disk, sorted(expected.items()))

    def directory(self, host: Host, file: str) -> Path:
        """Return the host's only directory that contains a file of this name."""
        found = host.find(file)
        expect(f"number of files named {file} on {host.name}", len(found), 1)
        return found[0].parent

    def expect_running(self, job: str, *hosts: Host) -> None:
        expected = [host.name for host in hosts]
        eventually(f"the tasks of {job}", lambda: sorted(self.powered[0].running_on(job)), expected)

    def expect_waiting(self, job: str, volume: str) -> None:
        """Check that no running host would take the job, and that `why` names the volume."""

        def waits() -> bool:
            why = self.powered[0].json("why", job)
            expect("bidders", [it["name"] for it in why["opinions"] if it["would_bid"]], [])
            return volume in self.powered[0].cli("why", job).stdout

        wait_until(f"`why {job}` to name the volume {volume}", waits, TIMEOUT)

    def describe(self) -> str:
        views = [("ps", "-a"), ("volume", "ls"), ("node", "ls")]
        return "".join(self.powered[0].cli(*view, check=False).stdout for view in views)

    def reset(self) -> None:
        """Return to three schedulable hosts without jobs or volumes."""
        for host in self.hosts:
            if not host.powered:
                host.boot()
            host.limit_download(None)
            host.cli("node", "uncordon", host.name)
        wait_for_members(list(self.hosts))

        def empty() -> bool:
            first = self.hosts[0]
            if jobs := [job["id"] for job in first.items("jobs", "-a")]:
                first.cli("rm", *jobs)
            for name, volume in self.volumes().items():
                for copy in volume["copies"]:
                    if copy["moving_to"]:
                        # Cancels a move that a failed scenario left unfinished.
                        first.cli("volume", "move", "-d", name, copy["node"])
            if volumes := self.volumes():
                first.cli("volume", "rm", *volumes)
            for host in self.hosts:
                expect(f"volumes listed by {host.name}", list(self.volumes(host)), [])
                expect(f"jobs listed by {host.name}", host.items("jobs", "-a"), [])
            return True

        wait_until("all jobs and volumes to be removed", empty, TIMEOUT, interval=0.1)
