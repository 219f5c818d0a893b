"""The Hypothesis state machine, and the rounds in which it runs.

A round is one Hypothesis example on a new cluster. A failure is neither replayed nor shrunk: each
attempt would take minutes, and placement differs between attempts.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from ..backups.repositories import install_rclone
from ..cluster import ALL_CLIENTS, Cluster, Setup, install_clients, start_cluster
from ..common import Failure, apt_install
from .clients import HTTPS_PORT
from .front_ends import FRONT_ENDS
from .model import Violation
from .operations import OPERATIONS, Choices, NotApplicable
from .operations.lifecycle import deploy
from .options import ROUND_STEPS, Options
from .store import store_image
from .workload import State
from .world import DISK_BYTES, World

# 60 is a multiple of most numbers of candidates.
NUMBERS = st.tuples(*[st.sampled_from(range(60))] * 6)


def _install() -> None:
    install_clients()
    apt_install("openssl", "restic")
    install_rclone()
    store_image(0, declares_volume=False)


SETUP = Setup(
    flags=[*ALL_CLIENTS.flags, f"--http-listen=0.0.0.0:{HTTPS_PORT}"],
    disk_bytes=DISK_BYTES,
    install=_install,
)


@dataclass
class Statistics:
    steps: Counter[str] = field(default_factory=Counter)
    effective: Counter[str] = field(default_factory=Counter)
    seconds: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    def __str__(self) -> str:
        rows = [
            f"{name:18}{self.steps[name]:6}{self.effective[name]:13}{self.seconds[name]:9.1f}"
            for name in sorted(OPERATIONS)
        ]
        return "\n".join(["operation          steps  took effect  seconds", *rows])


class Round:
    def __init__(self, cluster: Cluster, options: Options, statistics: Statistics) -> None:
        self.options = options
        self.statistics = statistics
        self.steps = 0
        self.trace: list[str] = []
        self._started = time.monotonic()
        self._operation = "setup"
        self.world = World(cluster, options, self._log)

    def _log(self, text: str) -> None:
        elapsed = time.monotonic() - self._started
        line = f"{elapsed:6.1f} s {self.steps:3} {self._operation:18}{text}"
        self.trace.append(line)
        if self.options.verbose:
            print(line, flush=True)

    def step(self, name: str, numbers: Sequence[int]) -> None:
        started = time.monotonic()
        self._operation = name
        self.steps += 1
        try:
            effective = OPERATIONS[name].run(self.world, Choices(numbers))
        except NotApplicable:
            self.steps -= 1
            return
        self.statistics.steps[name] += 1
        self.statistics.effective[name] += effective
        self.statistics.seconds[name] += time.monotonic() - started

    def finish(self) -> None:
        """Start every workload that has records, so that none of them stays unread."""
        self._operation = "finish"
        world = self.world
        world.recover()
        for workload in world.available(State.STOPPED):
            workload.state = State.RUNNING
            world.change(workload, workload.start)
        for workload in world.available(State.REMOVED):
            if any(volume.records for volume in workload.mounts):
                deploy(world, workload)
        world.check_replicas()
        world.check_disks()


class Machine(RuleBasedStateMachine):
    """One rule runs all operations, because rules have no weights and faults are expensive."""

    def __init__(self, round_: Round, steps: int) -> None:
        super().__init__()
        self.round = round_
        self.limit = steps
        # A group that is left out is not drawn, so its operations do not affect a seed.
        self.weighted = [
            name
            for name, operation in OPERATIONS.items()
            if operation.group not in round_.options.without
            for _ in range(operation.weight)
        ]

    @initialize(workloads=st.tuples(*[NUMBERS] * len(FRONT_ENDS)))
    def create_workloads(self, workloads: Sequence[Sequence[int]]) -> None:
        # Hypothesis begins with the simplest example, which would repeat one operation.
        hypothesis.assume(any(map(any, workloads)))
        with _without_replay():
            for numbers in workloads[: self.limit]:
                self.round.step("create", numbers)

    @rule(name=st.runner().flatmap(lambda self: st.sampled_from(self.weighted)), numbers=NUMBERS)
    def operate(self, name: str, numbers: Sequence[int]) -> None:
        if self.round.steps >= self.limit:
            raise _EndOfExample
        if name not in self.round.options.without:
            with _without_replay():
                self.round.step(name, numbers)

    @invariant()
    def services_have_their_records(self) -> None:
        with _without_replay():
            self.round.world.check_replicas()

    @invariant()
    def records_are_on_disk(self) -> None:
        with _without_replay():
            self.round.world.check_disks()


class _EndOfExample(BaseException):
    """Passes through Hypothesis, which would replay an `Exception` on the same cluster."""


@contextmanager
def _without_replay() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise _EndOfExample from error


def _run_machine(round_: Round, seed: str, steps: int) -> None:
    settings = hypothesis.settings(
        database=None,
        deadline=None,
        derandomize=False,
        max_examples=1,
        phases=[hypothesis.Phase.generate],
        stateful_step_count=steps * 100,
        suppress_health_check=list(hypothesis.HealthCheck),
        verbosity=hypothesis.Verbosity.quiet,
    )
    factory = hypothesis.seed(seed)(lambda: Machine(round_, steps))
    try:
        run_state_machine_as_test(factory, settings=settings)  # type: ignore[arg-type]
    except _EndOfExample as end:
        if end.__cause__:
            raise end.__cause__ from None


def run_rounds(binary: Path, options: Options) -> list[str]:
    """Run the steps, print the traces of failed rounds and the counts, and return the failures."""
    statistics = Statistics()
    failures: list[str] = []
    started = time.monotonic()
    steps = 0
    number = options.first_round
    while steps < options.steps and (options.keep_going or not failures):
        label = f"--seed {options.seed} --first-round {number}"
        if options.without:
            label += f" --without {' '.join(options.without)}"
        with start_cluster(binary, SETUP) as cluster:
            # The faults are too short to cause a failover with the default delays.
            cluster.disable_delays()
            round_ = Round(cluster, options, statistics)
            try:
                limit = min(ROUND_STEPS, options.steps - steps)
                _run_machine(round_, f"{options.seed}.{number}", limit)
                round_.finish()
                print(f"ok   {label}: {round_.steps} steps", flush=True)
            except (Failure, Violation) as error:
                failures.append(f"{label} --steps {round_.steps}: {error}")
                # A power cut leaves zeros in the agent's log.
                state = cluster.describe().replace("\0", "")
                report = [state, *round_.trace, f"FAIL {failures[-1]}"]
                print("\n".join(report), flush=True)
        steps += round_.steps
        number += 1
    minutes = (time.monotonic() - started) / 60
    print(statistics)
    print(f"{steps} steps, {steps / minutes:.0f} per minute, {len(failures)} failed rounds")
    return failures
