"""Upgrade three hosts with `starling upgrade`: under load, to bad releases, and through faults.

Without a word it runs all tests. The gate leaves out `commands`, `trials` and `faults`. To select
one of their tests, begin with the file, as in `trials.killed_guard`.

`--from COMMIT` builds that commit once, and runs the tests of `previous` instead, which start with
its binary. `--previous=BINARY` after the word `previous` names an existing build.
"""

import argparse
import sys

from ..common import run_main
from ..common.suite import run_suite
from ..upgrade_build import build_commit, resolve_commit


def main() -> int:
    parser = argparse.ArgumentParser(
        "cargo testnet self-upgrade", add_help=False, allow_abbrev=False
    )
    parser.add_argument("--from", dest="commit")
    args, sys.argv[1:] = parser.parse_known_args()
    if args.commit is None or {"-h", "--help"}.intersection(sys.argv):
        run_suite("self_upgrade", __doc__, also=["commands", "trials", "faults"])
    sys.argv.append(f"--previous={build_commit(resolve_commit(args.commit))}")
    if not any(word.startswith("previous") for word in sys.argv[1:]):
        sys.argv.insert(1, "previous")
    run_suite("self_upgrade", __doc__)


if __name__ == "__main__":
    run_main(main)
