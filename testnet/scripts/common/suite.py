"""Turns `.ci/test --suite NAME` and `cargo testnet NAME` into a pytest command."""

import os
import sys
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import NoReturn

from .checks import argument_parser, run_main
from .venv import venv_python

SCRIPTS = Path(__file__).parents[1]


def run_suite(name: str, description: str | None, also: Sequence[str] = ()) -> NoReturn:
    """Replace this process with pytest on the directory `name`.

    If the user selects no tests, the `on_request` tests of the words in `also` run too.
    """
    parser = argument_parser(name.replace("_", "-"), description)
    parser.allow_abbrev = False
    parser.usage = "%(prog)s [--starling BINARY] [WORD ...] [PYTEST OPTION ...]"
    parser.epilog = (
        "A word selects the tests whose name, FILE.TEST, contains it. "
        "Among pytest's options, `--co` lists the tests and `-n 2` runs two files at a time."
    )
    args, rest = parser.parse_known_args()
    words = list(takewhile(lambda argument: not argument.startswith("-"), rest))
    selected = words or (["", *also] if also else [])
    options = [f"--starling={args.starling}", *(f"--select={word}" for word in selected)]
    pytest = ["-B", "-m", "pytest", str(SCRIPTS / name), *options, *rest[len(words) :]]

    def main() -> NoReturn:
        python = str(venv_python())
        os.execv(python, [python, *pytest])

    run_main(main)


if __name__ == "__main__":
    run_suite(sys.argv.pop(1), None)
