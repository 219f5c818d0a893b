"""Applies the faults in turn, checks the cluster after each, and prints the evidence."""

import json
import random
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, run
from ..common.hosts import Host
from ..replication.faults import log
from .faults import FAULTS, Fault
from .visitor import OUTAGE_MAX
from .workload import REPLICAS, Workload

EVIDENCE_LINES = 30
EVIDENCE_TIMEOUT = 10
VIEWS = ["status --json", "ps -a", "events"]
SHARED_VIEWS = ["volume ls", "network address ls", *(f"why {job}" for job in REPLICAS)]


def draw(deck: Sequence[str], count: int, seed: int) -> list[str]:
    """Return `count` kinds of fault. Each round has every kind once."""
    order = random.Random(seed)
    rounds = (order.sample(deck, len(deck)) for _ in range(0, count, len(deck)))
    return [kind for kinds in rounds for kind in kinds][:count]


def run_campaign(
    cluster: Cluster, kinds: Sequence[str], seed: int, logs: Path | None = None
) -> list[str]:
    """Return the violations. The campaign ends early if the cluster does not recover."""
    workload = Workload(cluster)
    campaign = _Campaign(workload, seed, logs)
    with workload.running():
        campaign.run(kinds)
    return campaign.violations


class _Campaign:
    def __init__(self, workload: Workload, seed: int, logs: Path | None) -> None:
        self._workload, self._seed, self._logs = workload, seed, logs
        self._tasks = workload.tasks()
        self.violations: list[str] = []

    def run(self, kinds: Sequence[str]) -> None:
        workload, number = self._workload, 0
        with self._step("start"):
            self._tasks = workload.wait_for_recovery()
            workload.database.sync_settings(workload.cluster.first)
            workload.visitor.take_longest_outage()
        if self.violations:
            return
        started = time.monotonic()
        for number, kind in enumerate(kinds, 1):
            recovered = False
            with self._step(f"{number}-{kind}") as found:
                self._apply(number, kind, found)
                recovered = True
            if not recovered:
                break
        else:
            with self._step("end") as found:
                workload.database.check_integrity(workload.database.wait_for_commit())
                found += self._restarts(affected=())
        log(
            f"seed {self._seed}: {number} of {len(kinds)} faults in "
            f"{time.monotonic() - started:.0f} s, {len(workload.database.acknowledged)} commits, "
            f"{len(self.violations)} violations"
        )
        for violation in self.violations:
            print(f"  {violation}", flush=True)

    def _apply(self, number: int, kind: str, found: list[str]) -> None:
        """Add the fault's violations to `found`. Raise a `Failure` if the cluster stays broken."""
        workload, started = self._workload, time.monotonic()
        fault = Fault(workload, random.Random(f"{self._seed}/{number}"))
        with _collected(found):
            FAULTS[kind](fault)
        ended = time.monotonic()
        try:
            tasks, unrecovered = workload.wait_for_recovery(), None
        except Failure as failure:
            tasks, unrecovered = workload.tasks(), failure
        else:
            found += self._lost_commits()
        found += self._restarts(fault.affected)
        if (outage := workload.visitor.take_longest_outage()) > OUTAGE_MAX:
            found.append(f"the address did not serve for {outage:.1f} s")
        restarted = sorted(job for task, job in self._tasks.items() if task not in tasks)
        self._tasks = tasks
        log(
            f"{'FAIL' if found or unrecovered else 'ok  '} {number} {kind}: "
            f"{', '.join(fault.details)}; fault {ended - started:.0f} s, "
            f"recovery {time.monotonic() - ended:.0f} s, outage {outage:.0f} s, "
            f"restarted: {' '.join(restarted) or 'none'}"
        )
        if unrecovered:
            raise unrecovered

    def _lost_commits(self) -> list[str]:
        """A lost row stays lost, so each later fault reports it too."""
        found: list[str] = []
        with _collected(found):
            self._workload.database.verify()
        return found

    def _restarts(self, affected: Collection[tuple[str, str]]) -> list[str]:
        running = self._workload.tasks()
        return [
            f"{job} (pid {task.pid}) on {task.host} stopped, and should have kept running"
            for task, job in self._tasks.items()
            if task not in running and (task.host, job) not in affected
        ]

    @contextmanager
    def _step(self, name: str) -> Iterator[list[str]]:
        """Report the violations that the block raises or adds to the list."""
        found: list[str] = []
        with _collected(found):
            yield found
        for violation in found:
            log(f"violation: {violation}")
            self.violations.append(f"{name}: {violation}")
        if found:
            for host in self._workload.hosts:
                self._print_evidence(name, host)

    def _print_evidence(self, step: str, host: Host) -> None:
        views = VIEWS + (SHARED_VIEWS if host is self._workload.cluster.first else [])
        for title, text in _evidence(host, views):
            lines = [f"{host.name}: {title}", *text.splitlines()[-EVIDENCE_LINES:]]
            print("  " + "\n    ".join(lines), flush=True)
            if self._logs:
                directory = self._logs / f"seed-{self._seed}" / step / host.name
                directory.mkdir(parents=True, exist_ok=True)
                (directory / title.replace(" --", ".").replace(" ", "_")).write_text(text)


@contextmanager
def _collected(found: list[str]) -> Iterator[None]:
    try:
        yield
    except Failure as failure:
        found.append(str(failure))


def _evidence(host: Host, views: Sequence[str]) -> Iterator[tuple[str, str]]:
    for view in views:
        try:
            result = host.cli(*view.split(), check=False, timeout=EVIDENCE_TIMEOUT)
        except Failure as failure:
            yield view, str(failure)
            continue
        if "--json" in view and result.returncode == 0:
            # One line is printed whole.
            yield view, json.dumps(json.loads(result.stdout))
        else:
            yield view, result.stdout + result.stderr
    data = host.path(host.data)
    for file in [*data.glob("*.log"), *data.glob("run/*.log"), data / "run/mirrors/daemon.log"]:
        yield file.name, run("cat", file, check=False).stdout
