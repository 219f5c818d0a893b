"""A cluster of hosts that can lose power and be partitioned.

Each host has its own network, PID, mount and UTS namespaces, its own boot id, and an ext4 file
system on a loop device. The calling process is on the same bridge and acts as the client.
"""

import fcntl
import json
import os
import shutil
import struct
import subprocess
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .agent import Agent
from .checks import Failure, expect, wait_until
from .command import run

HOST_PACKAGES = ["e2fsprogs", "iproute2", "libfuse3-3", "nftables"]
GATEWAY = "192.0.2.254"
# Overcommitted, so that placement does not depend on the size of this machine.
CAPACITY = ["--cpus", "8", "--memory", "8Gi"]
SILENT_MS = 1500
LOGS = ["agent.log", "run/network.log", "run/mirrors/daemon.log"]

LOOP_MAJOR = 7
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2

# Arguments: the host's name, directory, device and mount options. A user namespace may mount /proc
# only if an uncovered one exists, hence /run/proc. As init, `cat` reaps orphans by ignoring
# SIGCHLD, and its exit kills the host. The host therefore cannot outlive the script.
INIT = """
hostname "$1"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/proc
mount -t proc proc /run/proc
mount --bind "$2/boot_id" /proc/sys/kernel/random/boot_id
mount -o "$4" "$3" "$2/disk"
echo booted
exec env --ignore-signal=CHLD cat
"""


class Host(Agent):
    mount_options = "loop,noinit_itable"

    def __init__(self, binary: Path, scratch: Path, number: int, disk_bytes: int) -> None:
        name = f"n{number}"
        super().__init__(binary, scratch / name, name, CAPACITY)
        self.number = number
        self.address = f"192.0.2.{number}"
        self.directory = scratch / name
        self.disk = self.directory / "disk"
        self.data = self.disk / "data"
        self.env["STARLING_DATA"] = str(self.data)
        self.disk_image = self.directory / "disk.ext4"
        # What the host mounts.
        self.device = self.disk_image
        # The host stays powered while another thread holds this.
        self.power_lock = threading.Lock()
        # Unwound when the cluster ends.
        self.cleanup = ExitStack()
        self._init: subprocess.Popen[str] | None = None
        self.disk.mkdir()
        self._create_disk(disk_bytes)

    def _create_disk(self, disk_bytes: int) -> None:
        with self.disk_image.open("wb") as image:
            image.truncate(disk_bytes)
        run("mke2fs", "-q", "-t", "ext4", "-b", "4096", "-m", "0", "-J", "size=16", self.disk_image)

    @property
    def powered(self) -> bool:
        return self._init is not None

    def power_on(self) -> None:
        """Create the namespaces, mount the disk and connect the network. Starts no agent."""
        (self.directory / "boot_id").write_text(f"{uuid.uuid4()}\n")
        unshare = ["unshare", "--net", "--pid", "--uts", "--mount-proc", "--kill-child"]
        arguments = [self.name, str(self.directory), str(self.device), self.mount_options]
        init = subprocess.Popen(
            [*unshare, "sh", "-ec", INIT, "sh", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        assert init.stdout
        if init.stdout.readline() != "booted\n":
            init.communicate()
            raise Failure(f"cannot boot {self.name}; hosts need root and loop devices")
        self._init = init
        pid = str(init.pid)
        self.prefix = ["nsenter", "-t", pid, "-n", "-m", "-u", f"-p/proc/{pid}/ns/pid_for_children"]
        peer = ["peer", "name", "eth0", "address", f"02:00:00:00:00:{self.number:02x}"]
        run("ip", "link", "add", self.name, "type", "veth", *peer, "netns", pid)
        run("ip", "link", "set", self.name, "master", "lan", "up")
        setup = (
            f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
            f"route add default via {GATEWAY}\n"
        )
        run(*self.prefix, "ip", "-batch", "-", stdin=setup)

    def power_off(self) -> None:
        """Cut the power: peers get no notice, and the disk loses what was not synced."""
        if self._init is None:
            return
        # The link goes first, so that no peer sees the agent react to disk errors.
        run("ip", "link", "set", self.name, "down", check=False)
        self.fail_disk()
        run("ip", "link", "delete", self.name, check=False)
        with self.power_lock:
            self._init.communicate(timeout=60)
            self._init = None
        wait_until(
            f"the disk of {self.name} to be released",
            lambda: not run("losetup", "--associated", self.device).stdout,
            interval=0.05,
        )

    def mounted_disk(self) -> Path:
        """Return the root of the host's file system, and never that of this machine."""
        root = self.path(self.disk)
        device = root.stat().st_dev
        if os.major(device) != LOOP_MAJOR or device == self.directory.stat().st_dev:
            raise Failure(f"{self.disk} is not the disk of {self.name}")
        return root

    def written_bytes(self) -> int:
        """Flush the host's disk, and return all that was written to it."""
        run("sync", "-f", self.mounted_disk())
        device = self.mounted_disk().stat().st_dev
        stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        return int(stat.read_text().split()[6]) * 512

    def fail_disk(self) -> None:
        """Drop unsynced data, and fail all disk I/O until the next boot."""
        disk = os.open(self.mounted_disk(), os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(disk)

    def boot(self) -> None:
        self.power_on()
        self.up()

    def path(self, inside: Path) -> Path:
        """Return the path by which this process reaches a file of the host."""
        if self._init is None:
            raise Failure(f"{self.name} is powered off")
        return Path(f"/proc/{self._init.pid}/root{inside}")

    def find(self, name: str) -> list[Path]:
        """Return the files of this name in the agent's data directory."""
        walk = os.walk(self.path(self.data))
        return [Path(directory, name) for directory, _, files in walk if name in files]

    def processes(self, *argv: str) -> list[str]:
        """Return the ids of the host's processes that have exactly this command line."""
        pgrep = ["pgrep", "--exact", "--full", " ".join(argv)]
        return run(*self.prefix, *pgrep, check=False).stdout.split()

    def limit_download(self, rate: str | None) -> None:
        """Limit the traffic to this host to a `tc` rate such as `8mbit`, until it loses power."""
        if rate:
            bucket = ["tbf", "rate", rate, "burst", "256kb", "latency", "20ms"]
            run("tc", "qdisc", "replace", "dev", self.name, "root", *bucket)
        else:
            run("tc", "qdisc", "delete", "dev", self.name, "root", check=False)

    def received_bytes(self) -> int:
        link = json.loads(run("ip", "-json", "-stats", "link", "show", self.name).stdout)
        return int(link[0]["stats64"]["tx"]["bytes"])

    def logs(self) -> list[Path]:
        """Return the logs of the agent and its daemons. `find` would hang on a held volume."""
        return [log for name in LOGS if (log := self.path(self.data / name)).exists()]

    def log_tail(self, lines: int = 20) -> str:
        log = self.path(self.data / "agent.log").read_text(errors="replace")
        return "\n".join(log.splitlines()[-lines:])


# A subclass of `Host`, or a `Hardware`.
HostKind = Callable[[Path, Path, int, int], Host]


def create_lan() -> None:
    run("ip", "link", "add", "lan", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "lan")


@contextmanager
def host_cluster(
    binary: Path,
    size: int,
    scratch: Path,
    disk_bytes: int = 4 << 30,
    flags: Sequence[str] = (),
    kinds: Sequence[HostKind] = (),
) -> Iterator[list[Host]]:
    """Form a cluster on a new bridge. Enter private namespaces first.

    `flags` go to `starling up` and `starling join` on every host. `kinds` has each host's kind.
    """
    # Tasks run the binary as other users, who may be unable to reach the original.
    installed = scratch / "starling"
    try:
        # Concurrent clusters then share its pages.
        installed.hardlink_to(binary)
    except OSError:
        shutil.copy(binary, installed)
    create_lan()
    numbered = zip(range(1, size + 1), kinds or [Host] * size, strict=True)
    hosts = []
    with ExitStack() as cleanup:
        for number, kind in numbered:
            hosts.append(host := kind(installed, scratch, number, disk_bytes))
            cleanup.enter_context(host.cleanup)
            cleanup.callback(host.power_off)
            host.flags = [*host.flags, *flags]
            host.power_on()
        cleanup.callback(shut_down, *hosts)
        hosts[0].up()
        for host in hosts[1:]:
            token = hosts[0].cli("invite", "-q").stdout.strip()
            host.cli("join", token, "--name", host.name, "--mdns=false", *host.flags)
        wait_for_members(hosts)
        yield hosts


def shut_down(*hosts: Host) -> None:
    """Stop the agents at the same time, and turn the hosts off.

    The agents remove their cgroups, which no namespace of a host contains.
    """
    with ExitStack() as cleanup:
        for host in hosts:
            cleanup.callback(host.power_off)
        with ThreadPoolExecutor() as pool:
            powered = [host for host in hosts if host.powered]
            list(pool.map(lambda host: host.cli("down", "--stop-tasks", check=False), powered))


def power_off_together(hosts: Sequence[Host]) -> None:
    """Cut the power so that no host has time to react to the loss of another."""
    run("ip", "-batch", "-", stdin="".join(f"link set {host.name} down\n" for host in hosts))
    for host in hosts:
        host.fail_disk()
    for host in hosts:
        host.power_off()


def wait_for_members(hosts: Sequence[Host]) -> None:
    """Wait until each of the hosts is in contact with all of them.

    Just after a partition, a node can still be listed as ready and be about to time out.
    """

    def connected() -> bool:
        for host in hosts:
            nodes = {node["name"]: node for node in host.listed("nodes")}
            for peer in hosts:
                what, node = f"{peer.name} as seen by {host.name}", nodes.get(peer.name, {})
                expect(what, node.get("state"), "ready")
                if node["free"] is None or (node["heard_ms"] or 0) > SILENT_MS:
                    raise Failure(f"{what} has sent nothing recently")
        return True

    wait_until("all nodes to see each other", connected)


@contextmanager
def partitioned(
    host: Agent, *, inbound: bool = True, outbound: bool = True, peer: Agent | None = None
) -> Iterator[None]:
    """Drop traffic between this host and `peer` or all others. The client reaches every host."""
    others = peer.name if peer else f"!= {host.name}"
    table = f"table bridge partition_{host.name}"
    rules = f"""{table} {{
        chain forward {{
            type filter hook forward priority 0
            iifname {host.name} oifname {others} {"drop" if outbound else "accept"}
            oifname {host.name} iifname {others} {"drop" if inbound else "accept"}
        }}
    }}
    """
    run("nft", "-f", "-", stdin=rules)
    try:
        yield
    finally:
        run("nft", f"delete {table}")
