"""The partial faults. Each removes its cause before it returns, also after an error."""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..common import run, wait_until
from ..common.hosts import Host, partitioned
from ..hardware import disk_filled, disk_slow
from ..replication.disks import copies_hung, loop_devices_hidden
from .hosts import MEMORY_MIB, PIDS, POLL_SECONDS, Process
from .visitor import OUTAGE_MAX
from .workload import RECOVERY_TIMEOUT, REPLICAS, Workload

LOSS_PERCENT = 20
# Allocates `rate` MiB a second, up to `limit` MiB.
LEAK = """BEGIN {
    chunk = "x"; while (length(chunk) < 65536) chunk = chunk chunk
    while (1) {
        for (i = 0; i < rate * 4 && n < limit * 16; i++) kept[n++] = chunk n
        system("sleep 0.25")
    }
}"""
# The same in workers of 4 MiB, so that the host's largest process belongs to something else.
WORKER_LEAK = """BEGIN {
    while (1) {
        for (i = 0; i < rate / 16 && n++ < limit / 4; i++)
            system("dd if=/dev/zero bs=4M count=1 | sleep 1d &")
        system("sleep 0.25")
    }
}"""
# `command eval` survives a failed fork, and `read` waits without one.
FLOOD = """mkfifo /tmp/idle
while :; do command eval 'sleep 1d &' 2>/dev/null || read -t 1 <>/tmp/idle; done"""


class Fault:
    """One fault. The seed selects a role, and a host that has this role is the victim."""

    def __init__(self, workload: Workload, choices: random.Random) -> None:
        self._workload, self._random = workload, choices
        self._seconds = choices.randint(10, 30)
        self._roles = workload.roles()
        candidates = self._roles[choices.choice(sorted(self._roles))] or workload.hosts
        # `choice` would consume a number of random bits that depends on the placement.
        victim = candidates[int(choices.random() * len(candidates))]
        self._victim = next(host for host in workload.hosts if host is victim)
        self._peer = choices.choice([host for host in workload.hosts if host is not victim])
        # The hosts and jobs of the tasks that may restart.
        self.affected = {(victim.name, job) for job in REPLICAS}
        self.details = [self._describe(victim)]

    def leak(self) -> None:
        rate = self._random.choice([32, 128, 256])
        where, program = self._random.choice([("one process", LEAK), ("workers", WORKER_LEAK)])
        self.details.append(f"{rate} MiB/s in {where}")
        limit = 2 * MEMORY_MIB
        variables = ["-v", f"rate={rate}", "-v", f"limit={limit}"]
        with self._service("leak", "awk", *variables, program) as task:
            deadline = time.monotonic() + limit / rate + self._seconds
            while (runs := task in self._victim.containers()) and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
            self.details.append("not stopped" if runs else "stopped")
            self._hold(3)

    def flood(self) -> None:
        # The delay lets a poll see the task before the agent stops it.
        with self._service("flood", "ash", "-c", f"sleep {2 * POLL_SECONDS}; {FLOOD}"):
            peak = 0
            for _ in range(self._seconds // POLL_SECONDS):
                time.sleep(POLL_SECONDS)
                peak = max(peak, self._victim.pids_in_use())
            self.details.append(f"{peak} of {PIDS} pids")
            self._hold(0)

    def slow_disk(self) -> None:
        megabytes, milliseconds = self._random.randint(1, 4), self._random.randint(10, 100)
        self.details.append(f"{megabytes} MB/s, {milliseconds} ms")
        with disk_slow(self._victim, megabytes * 1e6, milliseconds / 1000):
            self._hold(self._seconds)

    def hung_disk(self) -> None:
        with copies_hung(self._workload.cluster, self._victim):
            self._hold(self._seconds)

    def full_disk(self) -> None:
        with disk_filled(self._victim):
            self._hold(self._seconds)

    def flap(self) -> None:
        self._disconnect(self._random.randint(1, 30), self._victim)

    def switch_restart(self) -> None:
        self.affected, self.details = set(), ["all hosts"]
        self._disconnect(self._seconds, *self._workload.hosts)
        # No two hosts were connected, so the outage counts from here.
        self._workload.visitor.take_longest_outage()

    def packet_loss(self) -> None:
        with _frames_dropped(self._victim, percent=LOSS_PERCENT):
            self._hold(self._seconds)

    def one_way_link(self) -> None:
        inbound, peer = self._random.choice([True, False]), self._random.choice([self._peer, None])
        others = self._describe(peer) if peer else "its peers"
        self.details.append(f"nothing {'from' if inbound else 'to'} {others}")
        if peer:
            # Both ends still reach the third host. Only the volume may need this link.
            self.affected = {(host.name, "postgres") for host in (self._victim, peer)}
        with partitioned(self._victim, inbound=inbound, outbound=not inbound, peer=peer):
            self._hold(self._seconds)

    def paused_host(self) -> None:
        """The kernel of a paused virtual machine does not answer either."""
        host = self._victim
        with (
            loop_devices_hidden(self._workload.cluster, host),
            host.frozen(),
            _frames_dropped(host),
        ):
            self._hold(self._seconds)

    def dead_agent(self) -> None:
        """The restart stands in for the service manager."""
        host = self._victim
        run(*host.prefix, "kill", "-s", "KILL", str(host.read("status")["pid"]))
        try:
            self._hold(self._seconds)
        finally:
            host.up()

    def _hold(self, seconds: float) -> None:
        """Keep the fault while the address is down. Otherwise its end would satisfy the check."""
        time.sleep(seconds)
        while 0 < self._workload.visitor.outage() <= OUTAGE_MAX:
            time.sleep(POLL_SECONDS)

    def _disconnect(self, seconds: float, *hosts: Host) -> None:
        keeps_carrier = self._random.choice([True, False])
        self.details.append("carrier stays" if keeps_carrier else "no carrier")
        with _frames_dropped(*hosts) if keeps_carrier else _links_down(*hosts):
            time.sleep(seconds)

    @contextmanager
    def _service(self, job: str, *command: str) -> Iterator[Process]:
        """Run a service without limits on the victim. It must harm no other task, even there."""
        self.affected = set()
        workload = self._workload

        def started() -> Process | None:
            return next((task for task, name in workload.tasks().items() if name == job), None)

        flags = ["--replicas=1", f"--constraint=node.hostname=={self._victim.name}"]
        workload.submit(job, flags, *command)
        try:
            yield wait_until(f"{job} to start", started, RECOVERY_TIMEOUT, POLL_SECONDS)
        finally:
            self._peer.cli("rm", job)

    def _describe(self, host: Host) -> str:
        roles = " ".join(role for role, hosts in self._roles.items() if host in hosts)
        return f"{host.name} ({roles or 'idle'})"


@contextmanager
def _links_down(*hosts: Host) -> Iterator[None]:
    def set_links(state: str) -> None:
        run("ip", "-batch", "-", stdin="".join(f"link set {host.name} {state}\n" for host in hosts))

    try:
        set_links("down")
        yield
    finally:
        set_links("up")


@contextmanager
def _frames_dropped(*hosts: Host, percent: int = 100) -> Iterator[None]:
    """Drop frames in both directions, including those of the clients."""
    ports = ", ".join(host.name for host in hosts)
    drop = f"{{ {ports} }} numgen random mod 100 <= {percent - 1} drop"
    rules = f"""table bridge loss {{
        chain sent {{ type filter hook prerouting priority 0; iifname {drop}; }}
        chain received {{ type filter hook postrouting priority 0; oifname {drop}; }}
    }}
    """
    run("nft", "-f", "-", stdin=rules)
    try:
        yield
    finally:
        run("nft", "delete table bridge loss")


FAULTS: dict[str, Callable[[Fault], None]] = {
    fault.__name__: fault
    for fault in (
        Fault.leak,
        Fault.flood,
        Fault.slow_disk,
        Fault.hung_disk,
        Fault.full_disk,
        Fault.flap,
        Fault.switch_restart,
        Fault.packet_loss,
        Fault.one_way_link,
        Fault.paused_host,
        Fault.dead_agent,
    )
}
