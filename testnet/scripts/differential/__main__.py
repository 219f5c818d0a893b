"""Run random Compose commands and file edits under dockerd and Starling, and compare them."""

import argparse

from ..common import argument_parser, run_main
from .rounds import MODES, ROUND_STEPS, Options, run_rounds


def main() -> int:
    parser = argument_parser("differential", __doc__)
    parser.argument_default = argparse.SUPPRESS
    add = parser.add_argument
    add("--steps", type=int, metavar="N", help=f"commands in each mode (default {Options.steps})")
    add(
        "--seed",
        type=int,
        metavar="N",
        help=f"the first seed; each round of {ROUND_STEPS} steps takes the next (default 1)",
    )
    add(
        "--modes",
        nargs="+",
        choices=MODES,
        help="use `starling compose`, Docker Compose, or both on one project (default: all three)",
    )
    add("--keep-going", action="store_true", help="continue with the next round after a failure")
    arguments = vars(parser.parse_args())
    binary = arguments.pop("starling")
    options = Options(**arguments)
    if options.steps < 1:
        parser.error("--steps must be positive")
    return 1 if run_rounds(binary, options) else 0


if __name__ == "__main__":
    run_main(main)
