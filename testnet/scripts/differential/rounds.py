"""Runs each step under both engines and compares the results.

A round is one new project. Each mode runs its rounds beside those of the others, with the same
service names, so a name that leaks between projects is a difference too.
"""

import itertools
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from ..common import Failure, expect
from ..common.command import Result
from .accepted import (
    Accepted,
    docker_is_stuck,
    reference_commands,
    reference_variables,
    same_exit_code,
    starling_declines,
)
from .engines import Checkout, Engine, engines
from .project import PORT_COUNT
from .steps import Client, Generator, Step

MODES = {"native": [Client.NATIVE], "docker": [Client.DOCKER], "mixed": list(Client)}
ROUND_STEPS = 25
# Names and ports reach the nodes by gossip.
SETTLE_SECONDS = 10


@dataclass(frozen=True)
class Options:
    seed: int = 1
    # For each mode.
    steps: int = 100
    modes: Sequence[str] = tuple(MODES)
    keep_going: bool = False


class Round:
    def __init__(self, pair: tuple[Engine, Engine], mode: str, seed: int) -> None:
        port = 10000 + (seed % 500 * len(MODES) + list(MODES).index(mode)) * PORT_COUNT
        name = f"{mode}{seed}"
        self._docker, self._starling = (Checkout(engine, name, port) for engine in pair)
        self._generator = Generator(name, MODES[mode], port)
        self._accepted = Accepted()
        self._client = MODES[mode][0]
        self.history: list[str] = []

    def advance(self) -> bool:
        """Run one step, and raise `Failure` if the engines differ. False ends the round."""
        step = self._generator.next(sorted({each.service for each in self._docker.containers()}))
        self.history.append(str(step))
        self._docker.write(step.files)
        self._starling.write(step.files)
        with ThreadPoolExecutor(1) as pool:
            reference = pool.submit(self._run_reference, step)
            actual = self._starling.compose(step.client, step.argv)
            on_return = self._starling.containers()
            expected = reference.result()
        self.history[-1] += f"  # exit {expected.returncode}"
        if docker_is_stuck(expected.stderr) or self._accepted.blocks_down(step):
            return False
        if not expected.returncode and starling_declines(step, actual.stderr):
            return False
        self._accepted.record(step, self._generator.project, self._docker.edited())
        found = self._settle()
        if not same_exit_code(step, expected.returncode, actual.returncode):
            found.append(f"exit code: Docker {expected.returncode}, Starling {actual.returncode}")
        if _output(step, expected.stdout) != _output(step, actual.stdout):
            found.append(f"output: Docker {expected.stdout!r}, Starling {actual.stdout!r}")
        if step.verb != "kill":
            late = set(on_return) - set(self._starling.containers())
            found += [f"{each.service} stopped after the command returned" for each in late]
        if found:
            found.append(f"Docker printed:\n{expected.stderr[-1000:]}")
            found.append(f"Starling printed:\n{(actual.stdout + actual.stderr)[-1000:]}")
            raise Failure("\n".join([*found, f"compose.yaml: {step.files['compose.yaml']}"]))
        return True

    def remove(self) -> None:
        # Without the file, Compose also removes the networks that no service uses any more.
        for checkout in (self._docker, self._starling):
            argv = ["-p", checkout.name, "down", "-v", "--remove-orphans"]
            result = checkout.compose(self._client, argv)
            expect(f"exit code of the last `down` ({result.stderr})", result.returncode, 0)
            expect("containers after the last `down`", checkout.containers(), [])

    def _run_reference(self, step: Step) -> Result:
        for argv in reference_commands(step, self._docker.name):
            result = self._docker.compose(step.client, argv, **reference_variables(step))
        return result

    def _settle(self) -> list[str]:
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            last = time.monotonic() >= deadline
            if not (found := self._differences()) or last:
                return found
            time.sleep(0.5)

    def _differences(self) -> list[str]:
        with ThreadPoolExecutor(2) as pool:
            docker, starling = pool.map(Checkout.observe, (self._docker, self._starling))
        keys = sorted(docker | starling)
        # A missing container changes most other facts, which would bury the cause.
        miscounted = [
            key
            for key in keys
            if key[1] == "process" and len(docker.get(key, [])) != len(starling.get(key, []))
        ]
        found = []
        for key in miscounted or keys:
            expected, actual = docker.get(key, []), starling.get(key, [])
            if expected != actual and not self._accepted.covers(*key, expected, actual):
                found.append(f"{' '.join(key)}: Docker {expected}, Starling {actual}")
        return found


def _output(step: Step, text: str) -> list[str]:
    return sorted(text.split()) if step.verb in ("exec", "run", "ps") else []


def _run_mode(
    pair: tuple[Engine, Engine], mode: str, options: Options, stop: Event
) -> tuple[int, int]:
    """Return the number of steps that agreed, and of rounds that failed."""
    done = agreed = failed = 0
    for seed in itertools.count(options.seed):
        current, problems = Round(pair, mode, seed), []
        size = min(ROUND_STEPS, options.steps - done)
        try:
            while len(current.history) < size and not stop.is_set() and current.advance():
                agreed += 1
        except Failure as failure:
            problems.append(str(failure))
        try:
            current.remove()
        except Failure as failure:
            problems.append(str(failure))
        replay = f"--modes {mode} --seed {seed} --steps {len(current.history)}"
        lines = [f"FAIL {replay}", *current.history, "", *problems, ""]
        print("\n".join(lines) if problems else f"ok   {replay}", flush=True)
        failed += bool(problems)
        done += len(current.history)
        if done == options.steps or stop.is_set() or (failed and not options.keep_going):
            break
    return agreed, failed


def run_rounds(binary: Path, options: Options) -> int:
    """Print each round with the options that replay it. Return how many failed."""
    stop = Event()
    with engines(binary) as pair, ThreadPoolExecutor(len(MODES)) as pool:
        try:
            runs = [pool.submit(_run_mode, pair, m, options, stop) for m in set(options.modes)]
            results = [each.result() for each in runs]
        finally:
            stop.set()
    failed = sum(count for _, count in results)
    print(f"{sum(count for count, _ in results)} steps agreed, {failed} rounds failed")
    return failed
