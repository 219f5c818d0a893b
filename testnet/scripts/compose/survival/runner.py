"""Run each project under DIR on stand-in images, destroy its host, and check its verdict.

A project survives if all that ran returns on other hosts, with a marker in every writable mount.
System paths such as /lib/modules get no marker. A service must not name its host in `extra_hosts`.
The run fails if a project does not start, or if its verdict or `node impact` was wrong.
"""

import shutil
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from ...cluster import Setup, start_cluster
from ...common import Failure, argument_parser
from ...common.namespaces import private_namespaces
from ..corpus import find_projects
from .hosts import SETUP
from .images import stand_in_archive
from .model import Definition, batches
from .trial import Trial


def run_survival() -> int:
    parser = argument_parser("compose", __doc__)
    parser.add_argument("command", choices=["survival"])
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument("names", nargs="*", metavar="PROJECT", help="(default: all)")
    parser.add_argument(
        "--copies", type=int, choices=[1, 2, 3], default=2, help="1 omits the flag (default: 2)"
    )
    parser.add_argument("--trust-jobs", action="store_true", help="start all nodes with this flag")
    parser.add_argument("--logs", action="store_true", help="print state and logs after a failure")
    args = parser.parse_args()
    directory = args.directory.resolve()
    found = {str(path.relative_to(directory)): path for path in find_projects(directory)}
    if unknown := set(args.names) - found.keys():
        parser.error(f"no such project: {', '.join(sorted(unknown))}")
    with private_namespaces():
        projects = [Definition(args.starling, found[name], name) for name in args.names or found]

    setup = replace(SETUP, flags=[*SETUP.flags, "--trust-jobs"]) if args.trust_jobs else SETUP
    trials: list[Trial] = []
    groups = batches(projects)
    for number, batch in enumerate(groups, 1):
        print(f"cluster {number} of {len(groups)}", flush=True)
        trials += _run_batch(args.starling, setup, batch, args.copies, args.logs)
    right = sum(trial.agrees for trial in trials)
    print(f"{sum(trial.survived for trial in trials)} of {len(trials)} projects survive")
    print(f"{right} of {len(trials)} verdicts agree with the result")
    return 0 if right == len(trials) else 1


def _run_batch(
    binary: Path, setup: Setup, batch: Sequence[Definition], copies: int, logs: bool
) -> list[Trial]:
    archive = stand_in_archive(batch)
    with start_cluster(binary, setup) as cluster:
        # Only the host that will be lost gets the images, and there is no registry.
        cluster.first.cli("image", "load", "-i", shutil.copy(archive, cluster.scratch))
        trials = [Trial(cluster, project) for project in batch]
        _in_parallel(trials, lambda trial: trial.start(copies))
        _in_parallel(trials, Trial.record_verdict)
        if logs and any(trial.error for trial in trials):
            print(cluster.describe())
        lost_at = time.monotonic()
        cluster.first.power_off()
        _in_parallel(trials, lambda trial: trial.observe(lost_at))
        for trial in trials:
            print(trial.describe(), flush=True)
        if logs and any(trial.verdict and not trial.agrees for trial in trials):
            print(cluster.describe())
    return trials


def _in_parallel(trials: Sequence[Trial], step: Callable[[Trial], None]) -> None:
    """Run a step of each trial that has not failed."""

    def attempt(trial: Trial) -> None:
        try:
            step(trial)
        except Failure as failure:
            trial.error = str(failure)

    with ThreadPoolExecutor(len(trials)) as pool:
        list(pool.map(attempt, [trial for trial in trials if not trial.error]))
