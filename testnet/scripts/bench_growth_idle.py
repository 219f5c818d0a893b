"""What a node costs while nothing changes: its CPU time as it fills, and its disk writes."""

import time
from pathlib import Path

from .bench_growth_engines import Node, concurrently, cpu_ms, start_starling
from .cluster import Setup, load_busybox, start_cluster
from .common import expect, wait_until
from .common.hosts import Host
from .docker.client import Tools

# Longer than the delay after which the agent trims its heap.
SETTLE_SECONDS = 12
SERVICES = 20
# Longer than the longest delay between two auctions, and than ext4's writeback.
WRITES_SECONDS = 300
SECONDS_PER_DAY = 86400


def idle_cpu(node: Node, seconds: int) -> float:
    """Return the CPU milliseconds per second of the agent and its helper processes."""
    time.sleep(SETTLE_SECONDS)
    pids = node.pids()
    before = sum(map(cpu_ms, pids))
    time.sleep(seconds)
    return (sum(map(cpu_ms, pids)) - before) / seconds


def beside_finished_jobs(binary: Path, tools: Tools, jobs: int, seconds: int) -> list[float]:
    with start_starling(binary, tools) as node:
        without = idle_cpu(node, seconds)
        concurrently(node.add_finished_job, range(jobs))
        # The agent removes the oldest ones, a few hundred at a time.
        wait_until("the jobs to be collected", lambda: is_steady(node), 600, 0)
        return [without, idle_cpu(node, seconds)]


def is_steady(node: Node) -> bool:
    before = len(node.agent.items("jobs", "--all"))
    time.sleep(35)
    return len(node.agent.items("jobs", "--all")) == before


def beside_containers(binary: Path, tools: Tools, counts: list[int], seconds: int) -> list[float]:
    costs = []
    with start_starling(binary, tools) as node:
        for count in counts:
            node.grow_containers(count)
            costs.append(idle_cpu(node, seconds))
    return costs


def daily_mib(binary: Path) -> float:
    """Return what reaches the disk of a node with health checks and one pending replica."""
    with start_cluster(binary, Setup(hosts=[Host], prepare=load_busybox)) as cluster:
        host = cluster.first
        flags = ["-d", "--health-cmd=true", "--health-interval=2s", "--stop-signal=KILL"]
        for number in range(SERVICES):
            replicas = [f"--replicas={1 if number else 2}", "--replicas-max-per-node=1"]
            name = f"--name=web{number}"
            host.cli("run", name, *flags, *replicas, "busybox", "sleep", "1d", check=number > 0)
        wait_until("the tasks", lambda: len(host.processes("sleep", "1d")) == SERVICES)
        time.sleep(SETTLE_SECONDS)
        before = host.written_bytes()
        time.sleep(WRITES_SECONDS)
        written = host.written_bytes() - before
        expect("pending jobs", host.json("status")["jobs_pending"], 1)
    return written / WRITES_SECONDS * SECONDS_PER_DAY / (1 << 20)
