"""The host test's scenario for node protection on cgroup v2, without and with swap."""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from .common import expect
from .host_guest import Guest
from .host_unit import (
    BUSYBOX,
    RUN,
    START_TIMEOUT,
    Scenario,
    Step,
    agent_pid,
    eventually,
    restart_agent,
)
from .stability.programs import READY, flood_processes, hold_memory, leak_memory

# The guest has 2 GiB. The reserved task stays the largest in memory, which the kernel would kill.
RESERVED_MIB = 1100
HELD_MIB = 1000
SWAP_MIB = 512
LEAK = leak_memory(16, up_to_mib=4096)
# Low enough that process ids run out before memory does, and before a task's own limit.
PID_MAX = 2000
DIAGNOSTICS = ["free -m", "cat /proc/pressure/memory", "systemd-cgtop -b -n 1 -m | head -n 20"]


def scenario() -> Scenario:
    setup: dict[str, Step] = {
        f"the agent starts with {PID_MAX} process ids": limit_process_ids,
        "a task fills most of its reservation": start_reserved_task,
    }
    tests: dict[str, Step] = {}
    for swap_mib, title in ((0, "without swap"), (SWAP_MIB, "with swap")):
        tests[f"a leak is evicted {title}"] = partial(check_leak, swap_mib=swap_mib)
        tests[f"a process flood is evicted {title}"] = partial(check_flood, swap_mib=swap_mib)
    return Scenario(setup, tests, DIAGNOSTICS)


def limit_process_ids(guest: Guest) -> None:
    guest.run(f"sysctl -w kernel.pid_max={PID_MAX}")
    restart_agent(guest)


def start_reserved_task(guest: Guest) -> None:
    submit(guest, "db", hold_memory(HELD_MIB), f"--replicas 1 -m {RESERVED_MIB}m")
    eventually("the task to have its memory", lambda: guest.output("starling logs db"), READY)


def check_leak(guest: Guest, swap_mib: int) -> None:
    with swap(guest, swap_mib):
        expect_evicted(guest, f"leak-{swap_mib}", LEAK, "out-of-memory")


def check_flood(guest: Guest, swap_mib: int) -> None:
    with swap(guest, swap_mib):
        expect_evicted(guest, f"flood-{swap_mib}", flood_processes(PID_MAX), "signalled")


def expect_evicted(guest: Guest, job: str, script: str, cause: str) -> None:
    before = survivors(guest)
    submit(guest, job, script)
    try:
        guest.run(f"starling wait --timeout {START_TIMEOUT}s {job}", check=False)
        [task] = json.loads(guest.output(f"starling ps -a --json {job}"))["items"]
    finally:
        guest.run(f"starling stop {job}", check=False)
    expect(f"exit code of {task}", task["exit_code"], 137)
    expect("cause", task["cause"]["kind"], cause)
    expect(f"{task['detail']!r} reports an eviction", task["detail"].startswith("evicted"), True)
    expect("pids of the agent, the reserved task and the host's daemons", survivors(guest), before)
    guest.run(f"{RUN} --rm {BUSYBOX} true")


def submit(guest: Guest, job: str, script: str, flags: str = "") -> None:
    guest.run(f"{RUN} -d --name {job} {flags} {BUSYBOX} sh -c {shlex.quote(script)}")


def survivors(guest: Guest) -> list[str]:
    others = guest.output("pgrep -ox awk; pgrep -ox dockerd; pgrep -ox systemd-journal")
    return [agent_pid(guest), *others.split()]


@contextmanager
def swap(guest: Guest, mib: int) -> Iterator[None]:
    expect("swap devices", guest.output("swapon --show --noheadings"), "")
    if mib:
        guest.run(f"fallocate -l {mib}M /swap; chmod 600 /swap; mkswap /swap; swapon /swap")
    try:
        yield
    finally:
        guest.run("swapoff --all; rm -f /swap")
