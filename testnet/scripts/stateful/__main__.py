"""Check that no random sequence of commands and faults on three hosts loses data."""

import argparse
import os
import sys
from pathlib import Path

from ..common import argument_parser, cache_dir, run_main
from ..common.venv import venv_python
from .front_ends import FRONT_ENDS
from .operations import BACKUPS, CHECKPOINTS, MISTAKES, OPERATIONS
from .options import ROUND_STEPS, Options


def parse_arguments() -> tuple[Path, Options]:
    parser = argument_parser("stateful", __doc__)
    parser.argument_default = argparse.SUPPRESS
    add = parser.add_argument
    add("--steps", type=int, metavar="N", help=f"operations to run (default {Options.steps})")
    add("--seed", type=int, metavar="N", help=f"selects the operations (default {Options.seed})")
    add(
        "--first-round",
        type=int,
        metavar="N",
        help=f"skip earlier rounds; each has a new cluster and up to {ROUND_STEPS} steps",
    )
    features = {word for each in FRONT_ENDS.values() for word in " ".join(each.VARIANTS).split()}
    add(
        "--without",
        nargs="+",
        choices=[*OPERATIONS, BACKUPS, CHECKPOINTS, MISTAKES, *FRONT_ENDS, *sorted(features)],
        metavar="WORD",
        help="leave out operations, front ends or kinds of workload: %(choices)s",
    )
    add(
        "--timeout",
        type=float,
        metavar="SECONDS",
        help=f"time for a healthy cluster to carry out a command (default {Options.timeout})",
    )
    add("--keep-going", action="store_true", help="continue with the next round after a failure")
    add("--verbose", action="store_true", help="print each command as it runs")
    arguments = vars(parser.parse_args())
    binary = arguments.pop("starling")
    options = Options(**arguments)
    if options.steps < 1 or options.timeout <= 0:
        parser.error("--steps and --timeout must be positive")
    if not options.variants():
        parser.error("--without leaves no workload")
    return binary, options


def main() -> int:
    binary, options = parse_arguments()
    python = venv_python()
    if Path(sys.executable) != python:
        os.execv(python, [str(python), *sys.orig_argv[1:]])
    os.environ.setdefault("HYPOTHESIS_STORAGE_DIRECTORY", str(cache_dir("hypothesis")))
    # Only the virtual environment has Hypothesis.
    from .machine import run_rounds

    return 1 if run_rounds(binary, options) else 0


if __name__ == "__main__":
    run_main(main)
