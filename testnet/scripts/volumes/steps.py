"""The images and common steps of the volume tests."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from ..cluster import Cluster
from ..common import Arg, Failure, expect, image_name, run, wait_until
from ..common.hosts import Host
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG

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


def archives() -> dict[str, Path]:
    layers = [busybox_layer()]
    return {
        "busybox": write_archive("busybox", layers, BUSYBOX_CONFIG),
        "stateful": write_archive("stateful", layers, {**BUSYBOX_CONFIG, "Volumes": {"/data": {}}}),
        "rare": write_archive("rare", [busybox_layer("touch rare")], BUSYBOX_CONFIG),
    }


def eventually(
    what: str, actual: Callable[[], object], expected: object, interval: float | None = None
) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, TIMEOUT, interval)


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


def create_volume(cluster: Cluster, volume: str, home: Host, *flags: str) -> None:
    """Create a volume through the first host, and wait until all hosts list it."""
    cluster.hosts[0].cli("volume", "create", volume, "--node", home.name, *flags)
    expect_copies(cluster, volume, [f"{home.name} current"])


def start_service(
    cluster: Cluster,
    name: str,
    *flags: Arg,
    on_start: str = ":",
    on_stop: str = ":",
    image: str = BUSYBOX,
    replicas: int = 1,
    through: Host | None = None,
) -> None:
    options = ["-d", "--name", name, "--replicas", str(replicas), *flags]
    (through or cluster.hosts[0]).cli(*RUN, *options, image, *daemon(on_start, on_stop))


def run_batch(cluster: Cluster, script: str, *flags: Arg) -> str:
    """Run a script to completion and return its output."""
    command = [*RUN, "--rm", *flags, BUSYBOX, "sh", "-ec", script]
    return cluster.hosts[0].cli(*command, timeout=TIMEOUT).stdout.strip()


@contextmanager
def without_udp(cluster: Cluster) -> Iterator[None]:
    """Drop UDP between the hosts, and wait until they have reconnected over TCP."""

    def transports() -> set[tuple[str, str | None]]:
        peers = [it for host in cluster.hosts for it in host.listed("nodes") if not it["me"]]
        return {(it["state"], it.get("over")) for it in peers}

    run("nft", "-f", "-", stdin=DROP_UDP)
    try:
        # Any two hosts that dialed each other at once can have both kinds of connection, and an
        # unused QUIC one lasts for up to 63 s. A reboot ends it, so each pair has one.
        for host in (cluster.hosts[0], cluster.hosts[-1]):
            host.power_off()
            host.boot()
        eventually("the hosts to use TCP", transports, {("ready", "tcp")})
        yield
    finally:
        run("nft", "delete table bridge no_udp")


def expect_copies(cluster: Cluster, volume: str, expected: list[str]) -> None:
    """Wait until every running host lists exactly these copies, each as `NODE STATE`."""

    def listed(host: Host) -> list[str]:
        copies = cluster.volumes(host).get(volume, {"copies": []})["copies"]
        return sorted(f"{it['node']} {it['state']}" for it in copies)

    eventually(
        f"the copies of {volume}",
        lambda: {host.name: listed(host) for host in cluster.powered},
        {host.name: expected for host in cluster.powered},
    )


def expect_file(cluster: Cluster, name: str, expected: Mapping[str, str]) -> None:
    """Wait until exactly these hosts have a file of this name, once, with these words."""

    def on_disk() -> list[tuple[str, str]]:
        try:
            files = [(host.name, file) for host in cluster.powered for file in host.find(name)]
            return [(host, " ".join(file.read_text().split())) for host, file in files]
        except FileNotFoundError as error:
            raise Failure(f"{name} is being moved or deleted") from error

    eventually(f"the file {name} on the hosts' disks", on_disk, sorted(expected.items()))


def directory_of(cluster: Cluster, host: Host, file: str) -> Path:
    """Return the host's only directory that contains a file of this name."""
    found = host.find(file)
    expect(f"number of files named {file} on {host.name}", len(found), 1)
    return found[0].parent


def expect_running(cluster: Cluster, job: str, *hosts: Host) -> None:
    expected = [host.name for host in hosts]
    eventually(f"the tasks of {job}", lambda: sorted(cluster.powered[0].running_on(job)), expected)


def expect_waiting(cluster: Cluster, job: str, volume: str) -> None:
    """Check that no running host would take the job, and that `why` names the volume."""

    def waits() -> bool:
        why = cluster.powered[0].json("why", job)
        expect("bidders", [it["name"] for it in why["opinions"] if it["would_bid"]], [])
        return volume in cluster.powered[0].cli("why", job).stdout

    wait_until(f"`why {job}` to name the volume {volume}", waits, TIMEOUT)
