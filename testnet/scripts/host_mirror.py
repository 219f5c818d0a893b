"""A replicated volume whose primary is the unit's agent.

The replica belongs to a second agent in a network namespace of the guest. A task appends rows to
the volume throughout. After each fsync it acknowledges the row in an ordinary volume.
"""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from .common import expect, wait_until
from .host_guest import Guest
from .host_unit import BUSYBOX, RUN, START_TIMEOUT, Scenario, eventually, restart_agent

DATA = "/var/lib/starling"
PEER_DATA = "/var/lib/peer"
PEER = f"nsenter --net=/run/netns/peer starling --data {PEER_DATA}"
STILL_STARTING = 75
ON_VOLUME = "--constraint node.hostname==guest -v ledger:/data"
NEW_TASK = f"{RUN} --rm {ON_VOLUME}"
# MiB. BULK exceeds both the task's limit and the memory that the guest has left.
SIZE, GROWN_SIZE = 256, 384
BULK, TASK_MEMORY, SPARE_MEMORY = 160, 32, 96

PEER_NETWORK = """
ip netns add peer
ip link add to-peer up type veth peer name lan netns peer
ip address add 203.0.113.1/24 dev to-peer
ip -n peer address add 203.0.113.2/24 dev lan
ip -n peer link set lo up
ip -n peer link set lan up
ip -n peer route add default via 203.0.113.1
"""

# The peer stands for another machine, so it starts before the unit and stops after it.
PEER_UNIT = f"""
[Unit]
After=network.target
Before=starling.service
[Service]
Type=notify
ExecStartPre=sh -e /etc/peer-network
ExecStart={PEER} agent
KillMode=process
[Install]
WantedBy=multi-user.target
"""

WRITER = """
trap exit TERM
touch /data/rows /acks/rows
sync /data /acks
while read row </proc/sys/kernel/random/uuid; do
    for file in /data/rows /acks/rows; do echo $row >>$file; sync $file; done
    sleep 0.5
done
"""
ROW = r"[0-9a-f-]{36}"

KERNEL_TROUBLE = "blocked for more than|invoked oom-killer|I/O error|EXT4-fs error|Aborting journal"
# systemd ends a stuck shutdown by itself, so only its messages reveal one.
SHUTDOWN_TROUBLE = (
    r"timed out\. (Killing|Terminating|Skipping)|result 'timeout'|Failed unmounting"
    r"|Waiting for process:|issuing SIGKILL|(Failed|Unable) to finalize"
)


def scenario() -> Scenario:
    return Scenario(
        setup={
            "a second agent joins the unit's": join_peer,
            "a task writes rows to a replicated volume": start_writer,
        },
        tests={
            "the volume takes heavy writes from a task at its memory limit": write_at_task_limit,
            "the volume takes heavy writes while the guest lacks memory": write_at_guest_limit,
            "the volume stays mounted when the unit restarts": restart_unit,
            "the volume grows while it is mounted": grow,
            "shutdown is clean, and all rows are back after the reboot": reboot,
            "shutdown is clean while the replica is unreachable": reboot_without_replica,
            "all rows are back after a reset": reset,
            "removing the volume frees its mounts and loop device": remove,
        },
        diagnostics=[
            "starling volume inspect ledger",
            "starling why writer",
            f"tail -n 30 {DATA}/run/mirrors/daemon.log {PEER_DATA}/run/mirrors/daemon.log",
        ],
    )


def join_peer(guest: Guest) -> None:
    guest.write("/etc/peer-network", PEER_NETWORK)
    guest.write("/etc/systemd/system/peer.service", PEER_UNIT)
    guest.run("sh -e /etc/peer-network; systemctl enable peer")
    # On an emulated CPU, `join` may stop waiting for the agent that it has started.
    join = f"{PEER} join - --no-service --mdns=false --name peer"
    guest.run(f"starling invite -q | {join} || [ $? = {STILL_STARTING} ]")
    wait_until("the second agent", lambda: guest.run(f"{PEER} status"), START_TIMEOUT, interval=2)
    guest.run(f"{PEER} down; ip link delete to-peer; ip netns delete peer; systemctl start peer")
    states = "starling node ls --json | jq -r .items[].state"
    eventually("both nodes", lambda: guest.output(states).split(), ["ready", "ready"])


def start_writer(guest: Guest) -> None:
    guest.run(f"starling volume create ledger --copies 2 --size {SIZE}M --node guest")
    # An emulated peer may take longer than the 2 s that a replicated acknowledgement waits.
    guest.run(
        f"{RUN} --ack local -d --restart always --name writer {ON_VOLUME} -v acks:/acks "
        f"{BUSYBOX} sh -ec {shlex.quote(WRITER)}"
    )
    check_volume(guest)


def write_at_task_limit(guest: Guest) -> None:
    with undisturbed(guest):
        write_bulk(guest, BULK, passes=2, runner=f"{NEW_TASK} -m {TASK_MEMORY}m {BUSYBOX}")


def write_at_guest_limit(guest: Guest) -> None:
    with undisturbed(guest):
        available = int(guest.output("awk '/MemAvailable/ {print $2}' /proc/meminfo")) >> 10
        # The guest has no swap, so the kernel cannot reclaim a tmpfs.
        guest.run("mount --mkdir -t tmpfs -o size=100% ballast /run/ballast")
        try:
            guest.run(f"fallocate -l {available - SPARE_MEMORY}M /run/ballast/file")
            before = reclaimed_mib(guest)
            # A node with so little memory accepts no new task.
            write_bulk(guest, BULK, passes=3, runner="starling exec writer.1")
            expect("the kernel had to reclaim memory", reclaimed_mib(guest) - before > BULK, True)
        finally:
            guest.run("umount /run/ballast")


def restart_unit(guest: Guest) -> None:
    with undisturbed(guest):
        restart_agent(guest)


def grow(guest: Guest) -> None:
    def has_grown() -> bool:
        blocks, size = guest.output("starling exec writer.1 stat -fc '%b %S' /data").split()
        return int(blocks) * int(size) > SIZE << 20

    with undisturbed(guest):
        guest.run(f"starling volume update ledger --size {GROWN_SIZE}M")
        wait_until("the file system to grow", has_grown, START_TIMEOUT, interval=2)
        write_bulk(guest, SIZE + 16, passes=1)


def reboot(guest: Guest, before: str = ":") -> None:
    with expect_clean_shutdown(guest):
        guest.reboot(f"{before}; systemctl reboot")
        # The task must return before any `starling` command has run.
        wait_until("the writer", lambda: writer_pid(guest), START_TIMEOUT, interval=2)
        check_volume(guest)


@contextmanager
def expect_clean_shutdown(guest: Guest) -> Iterator[None]:
    """Check that neither systemd nor the kernel reports trouble during the block."""
    start = guest.console.stat().st_size
    cursor = guest.output("journalctl -n 1 -o json | jq -r .__CURSOR")
    yield
    log = guest.console.read_bytes()[start:].decode(errors="replace")
    log += guest.output(f"journalctl --after-cursor '{cursor}'")
    expect("messages", matching_lines(f"{SHUTDOWN_TROUBLE}|{KERNEL_TROUBLE}", log), [])


def reboot_without_replica(guest: Guest) -> None:
    reboot(guest, before="ip -n peer link set lan down")


def reset(guest: Guest) -> None:
    """Both copies lose their page cache at once."""
    guest.reboot("systemd-run sh -c 'sleep 2; echo b >/proc/sysrq-trigger'")

    def primary() -> str:
        mounted = "select(.replication.healthy) | .copies[] | select(.mirror.mounted) | .node"
        # Until a copy is mounted, the agent may report the state from before the reset.
        guest.run("grep -q /.mirror- /proc/mounts")
        return guest.output(f"starling volume inspect ledger --json | jq -r '{mounted}'")

    # The copy that is ahead becomes the primary, but the writer is tied to the guest.
    if wait_until("a primary", primary, START_TIMEOUT, interval=2) != "guest":
        guest.run("starling volume move ledger guest")
    check_volume(guest)


def remove(guest: Guest) -> None:
    guest.run("starling rm writer")
    eventually("the writer to stop", lambda: guest.output("starling ps -q | grep writer || :"), "")
    guest.run("starling volume rm ledger acks")
    leftovers = (
        "losetup --all; grep mirror /proc/mounts || :; "
        f"find {DATA}/run/mirrors {PEER_DATA}/run/mirrors -name image"
    )
    eventually("the volume to be released", lambda: guest.output(leftovers), "")


@contextmanager
def undisturbed(guest: Guest) -> Iterator[None]:
    """Check that the block restarts neither the writer nor a mirror, and harms no data."""

    def pids() -> list[str]:
        return [writer_pid(guest), *guest.output("pgrep -x starling-mirror").split()]

    before = pids()
    guest.run("dmesg --clear")
    yield
    check_volume(guest)
    expect("kernel messages", matching_lines(KERNEL_TROUBLE, guest.output("dmesg")), [])
    expect("pids of the writer and the mirrors", pids(), before)


def write_bulk(guest: Guest, mib: int, passes: int, runner: str = f"{NEW_TASK} {BUSYBOX}") -> None:
    """Write a large file through the page cache, and read it back from the device."""
    script = f"""
        trap 'rm /data/bulk' EXIT
        content() {{ cat $(yes /tmp/block | head -n {mib}); }}
        for pass in $(seq {passes}); do
            dd if=/dev/urandom of=/tmp/block bs=1M count=1
            content >/data/bulk
            sync /data/bulk
        done
        [ "$(dd if=/data/bulk bs=1M iflag=direct | md5sum)" = "$(content | md5sum)" ]
    """
    guest.run(f"{runner} sh -ec {shlex.quote(script)}")


def check_volume(guest: Guest) -> None:
    """Check that writes go on, that no acknowledged row is lost, and that the copies are equal."""

    def rows(directory: str) -> set[str]:
        return set(re.findall(ROW, guest.output(f"starling exec writer.1 cat {directory}/rows")))

    def states() -> tuple[bool, dict[str, str]]:
        volume = json.loads(guest.output("starling volume inspect ledger --json"))
        copies = {copy["node"]: copy["mirror"]["state"] for copy in volume["copies"]}
        return volume["replication"]["healthy"], copies

    old = wait_until("the writer", lambda: rows("/acks"), START_TIMEOUT, interval=2)
    new = wait_until("a new row", lambda: rows("/acks") - old, START_TIMEOUT, interval=2)
    expect("lost rows", (old | new) - rows("/data"), set())
    eventually("a healthy volume", states, (True, {"guest": "primary", "peer": "in-sync"}))
    guest.run("starling volume verify ledger")


def writer_pid(guest: Guest) -> str:
    return guest.output("pgrep -of '^sh -ec .*/acks/rows'")


def reclaimed_mib(guest: Guest) -> int:
    pages = guest.output("awk '/^pgsteal_(kswapd|direct) / {print $2}' /proc/vmstat").split()
    return sum(map(int, pages)) * 4096 >> 20


def matching_lines(pattern: str, log: str) -> list[str]:
    return [line for line in log.splitlines() if re.search(pattern, line)]
