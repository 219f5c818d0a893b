"""Measures offer latency, task throughput and fairness of the Mesos API on three local agents."""

import itertools
import random
import shutil
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from .common import Agent, Failure, argument_parser, expect, run_main, scratch_dir, wait_until
from .frameworks.messages import (
    TERMINAL,
    acknowledgement,
    amount,
    launch,
    resources,
    task,
    value,
)
from .frameworks.wire import Json, Subscription

NODES = 3
CPUS = 8
FLAGS = [
    f"--cpus={CPUS}",
    "--memory=8Gi",
    "--listen=127.0.0.1:0",
    "--mesos-listen=127.0.0.1:0",
    "--allow-anonymous",
]
TASK_CPUS = 1
NO_OP = {"shell": False, "value": "/bin/true", "arguments": ["true"]}
NO_FILTER = {"refuse_seconds": 0}
STALL_SECONDS = 60
WARM_UP_SECONDS = 2

LATENCY_TARGET_MS = 5
THROUGHPUT_TARGET = 0.6
FAIRNESS_TARGET = 0.1


@dataclass(frozen=True)
class Peer:
    agent: Agent
    node_id: str
    mesos: str


class Scheduler:
    """A single-threaded scheduler that acknowledges every update."""

    def __init__(self, peer: Peer, role: str = "*") -> None:
        info = {"user": "", "name": "bench", "role": role}
        self._subscription = Subscription(peer.mesos, info, None)
        self._events = iter(self._subscription)
        self.id = next(self._events)["subscribed"]["framework_id"]["value"]
        self._task_ids = map(str, itertools.count())

    def __enter__(self) -> "Scheduler":
        return self

    def __exit__(self, *_: object) -> None:
        self.call("TEARDOWN")
        self._subscription.close()

    def call(self, kind: str, body: Json | None = None) -> None:
        call = {"type": kind, "framework_id": value(self.id), kind.lower(): body}
        self._subscription.send(call).expect(kind, 202)

    def next(self) -> tuple[list[Json], Json | None]:
        """Return the next offers or the next status."""
        deadline = time.monotonic() + STALL_SECONDS
        for event in self._events:
            if event["type"] == "OFFERS":
                return event["offers"]["offers"], None
            if event["type"] == "UPDATE":
                status = event["update"]["status"]
                if status["state"] in TERMINAL - {"TASK_FINISHED"}:
                    raise Failure(f"a task failed: {status}")
                if "uuid" in status:
                    self.call("ACKNOWLEDGE", acknowledgement(status))
                return [], status
            if time.monotonic() > deadline:
                break
        raise Failure("the event stream ended or stalled")

    def launch(self, offer: Json, commands: list[str] | list[Json], cpus: float) -> None:
        """Launch a task for each command and decline the rest of the offer."""
        tasks = [task(next(self._task_ids), it, resources=resources(cpus)) for it in commands]
        operations = [launch(offer, *tasks)] if tasks else []
        filters = NO_FILTER if tasks else {"refuse_seconds": 1}
        self.call(
            "ACCEPT", {"offer_ids": [offer["id"]], "operations": operations, "filters": filters}
        )


@contextmanager
def cluster(binary: Path, scratch: Path) -> Iterator[list[Peer]]:
    # Tasks run the binary as other users, who may be unable to reach the original.
    installed = Path(shutil.copy(binary, scratch / "starling"))
    agents = [Agent(installed, scratch / f"n{n}", f"n{n}", FLAGS) for n in range(1, NODES + 1)]
    with ExitStack() as stack:
        founder = stack.enter_context(agents[0])
        for agent in agents[1:]:
            stack.push(agent)
            invitation = founder.cli("invite", "-q").stdout.strip()
            agent.cli("join", invitation, "--name", agent.name, "--mdns=false", *FLAGS)
        statuses = [agent.json("status") for agent in agents]
        peers = [
            Peer(agent, status["node"], status["listeners"]["mesos"])
            for agent, status in zip(agents, statuses, strict=True)
        ]
        wait_until_idle(peers)
        yield peers


def wait_until_idle(peers: list[Peer]) -> None:
    def idle() -> bool:
        for peer in peers:
            nodes = peer.agent.listed("nodes")
            free = [node["state"] == "ready" and node["free"] == node["capacity"] for node in nodes]
            expect(f"idle nodes seen by {peer.agent.name}", free, [True] * NODES)
        return True

    wait_until("an idle cluster", idle, interval=0.05)


def subscribe_to_offers(peers: list[Peer]) -> tuple[float, float]:
    """Return the seconds from SUBSCRIBE to the first offer, and to offers from all nodes."""
    wait_until_idle(peers)
    started = time.perf_counter()
    arrivals: dict[str, float] = {}
    with Scheduler(peers[0]) as scheduler:
        while len(arrivals) < NODES:
            for offer in scheduler.next()[0]:
                arrivals.setdefault(offer["agent_id"]["value"], time.perf_counter() - started)
    return min(arrivals.values()), max(arrivals.values())


def task_end_to_offer(peers: list[Peer], rounds: int) -> list[float]:
    """Return the seconds from a task's last instruction to the next offer of its resources.

    The task uses all CPUs of a node other than the subscribed one, and prints the time.
    """
    wait_until_idle(peers)
    offered: list[float] = []
    with Scheduler(peers[0]) as scheduler:
        while len(offered) <= rounds:
            for offer in scheduler.next()[0]:
                if offer["agent_id"] != value(peers[1].node_id):
                    continue
                if amount(offer, "cpus") < CPUS:
                    scheduler.launch(offer, [], CPUS)
                    continue
                offered.append(time.time())
                if len(offered) <= rounds:
                    scheduler.launch(offer, ["sleep 0.05; exec date +%s.%N"], CPUS)
        agent = peers[1].agent
        tasks = agent.json("ps", "-a", "-f", f"label=mesos.framework={scheduler.id}")["items"]
        ended = sorted(float(agent.cli("logs", it["job"]).stdout) for it in tasks)
    expect("tasks", len(ended), rounds)
    return [offer - end for end, offer in zip(ended, offered[1:], strict=True)]


def native_rate(peers: list[Peer], count: int) -> float:
    wait_until_idle(peers)
    agent = peers[0].agent
    limits = [f"--cpus={TASK_CPUS}", "--memory=64m"]
    started = time.perf_counter()
    agent.cli("run", "-d", "--name=array", f"--array={count}", *limits, "--exec", "/bin/true")
    agent.cli("wait", "array", timeout=600)
    return count / (time.perf_counter() - started)


def framework_rate(peers: list[Peer], count: int) -> float:
    wait_until_idle(peers)
    started = time.perf_counter()
    remaining, finished = count, set[str]()
    with Scheduler(peers[0]) as scheduler:
        while len(finished) < count:
            offers, status = scheduler.next()
            for offer in offers:
                batch = min(remaining, int(amount(offer, "cpus") // TASK_CPUS))
                remaining -= batch
                scheduler.launch(offer, [NO_OP] * batch, TASK_CPUS)
            if status and status["state"] == "TASK_FINISHED":
                finished.add(status["task_id"]["value"])
        return count / (time.perf_counter() - started)


def greedy_usage(peer: Peer, role: str, start: float, end: float) -> float:
    """Fill every offer until `end`. Return the CPU seconds of the tasks launched after `start`."""
    durations = random.Random(role)
    usage = 0.0
    with Scheduler(peer, role) as scheduler:
        while time.monotonic() < end:
            for offer in scheduler.next()[0]:
                count = int(amount(offer, "cpus") // TASK_CPUS)
                seconds = [durations.uniform(0.3, 0.7) for _ in range(count)]
                scheduler.launch(offer, [f"exec sleep {it:.3f}" for it in seconds], TASK_CPUS)
                if time.monotonic() > start:
                    usage += sum(seconds) * TASK_CPUS
    return usage


def shares(peers: list[Peer], weights: tuple[int, int], seconds: float) -> list[float]:
    """Return the shares of two greedy frameworks that subscribe at different peers."""
    roles = [f"role{number}-weight{weight}" for number, weight in enumerate(weights)]
    for role, weight in zip(roles, weights, strict=True):
        peers[0].agent.cli("framework", "weight", role, str(weight))
    wait_until_idle(peers)
    start = time.monotonic() + WARM_UP_SECONDS
    with ThreadPoolExecutor() as pool:
        usage = list(
            pool.map(
                lambda peer, role: greedy_usage(peer, role, start, start + seconds), peers, roles
            )
        )
    return [it / sum(usage) for it in usage]


def report(name: str, result: str, target: str, met: bool) -> bool:
    print(f"{'ok  ' if met else 'MISS'} {name}: {result} (target: {target})", flush=True)
    return met


def report_latency(name: str, seconds: list[float]) -> bool:
    median, worst = statistics.median(seconds) * 1000, max(seconds) * 1000
    result = f"median {median:.1f} ms, maximum {worst:.1f} ms of {len(seconds)}"
    return report(name, result, f"median under {LATENCY_TARGET_MS} ms", median < LATENCY_TARGET_MS)


def report_throughput(peers: list[Peer], count: int) -> bool:
    native, framework = native_rate(peers, count), framework_rate(peers, count)
    ratio = framework / native
    result = f"{framework:.0f} tasks/s, {ratio:.2f} of a native array's {native:.0f}"
    return report(
        f"{count} no-op tasks", result, str(THROUGHPUT_TARGET), ratio >= THROUGHPUT_TARGET
    )


def report_fairness(peers: list[Peer], weights: tuple[int, int], seconds: float) -> bool:
    actual = shares(peers, weights, seconds)
    error = max(
        abs(it * sum(weights) / weight - 1) for it, weight in zip(actual, weights, strict=True)
    )
    result = f"{actual[0]:.1%} and {actual[1]:.1%}, at most {error:.1%} from the fair share"
    name = f"shares with weights {weights[0]}:{weights[1]}"
    return report(name, result, f"{FAIRNESS_TARGET:.0%}", error <= FAIRNESS_TARGET)


def main() -> int:
    parser = argument_parser("bench frameworks", __doc__)
    parser.add_argument("--rounds", type=int, default=30, help="samples of each latency")
    parser.add_argument("--tasks", type=int, default=2000, help="number of no-op tasks")
    parser.add_argument("--seconds", type=float, default=20, help="length of each fairness run")
    args = parser.parse_args()
    with scratch_dir() as scratch, cluster(args.starling, scratch) as peers:
        offers = [subscribe_to_offers(peers) for _ in range(args.rounds)]
        met = [
            report_latency("subscribe to first offer", [first for first, _ in offers]),
            report_latency("subscribe to offers from all nodes", [last for _, last in offers]),
            report_latency("task end to next offer", task_end_to_offer(peers, args.rounds)),
            report_throughput(peers, args.tasks),
            report_fairness(peers, (1, 1), args.seconds),
            report_fairness(peers, (2, 1), args.seconds),
        ]
    return 0 if all(met) else 1


if __name__ == "__main__":
    run_main(main)
