"""Test Compose projects and image builds on three hosts.

The word `docker` selects a test of Docker as the builder, which runs only on request.
`corpus DIR` instead compares how Starling and Docker Compose read each project under DIR.
`survival DIR` destroys the host of each project under DIR, and checks its failover verdict.
"""

import shutil
import sys
from pathlib import Path

from ..common import (
    Agent,
    Report,
    argument_parser,
    enter_private_namespaces,
    run_main,
    scratch_dir,
)
from ..common.hosts import CAPACITY
from ..common.suite import run_suite
from .corpus import compare_corpus
from .survival.runner import run_survival


def run_corpus() -> int:
    parser = argument_parser("compose", __doc__)
    parser.add_argument("command", choices=["corpus"])
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument(
        "--docker-compose",
        default="docker-compose",
        metavar="PROGRAM",
        help="the reference for `corpus`, version 5 or later",
    )
    args = parser.parse_args()
    if not (reference := shutil.which(args.docker_compose)):
        parser.error("install Docker Compose, or name it with --docker-compose")
    enter_private_namespaces()
    report = Report()
    with scratch_dir() as scratch, Agent(args.starling, scratch, flags=CAPACITY) as agent:
        compare_corpus(args.directory.resolve(), Path(reference).resolve(), agent, report)
    return report.finish()


if __name__ == "__main__":
    if "survival" in sys.argv:
        run_main(run_survival)
    if "corpus" in sys.argv:
        run_main(run_corpus)
    run_suite("compose", __doc__)
