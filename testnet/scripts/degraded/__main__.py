"""Run PostgreSQL, a web service and a batch task on three 1 GiB hosts under seeded partial faults.

No acknowledged commit may be lost, and no task on an unaffected node may restart. The cluster must
recover with no command. The floating address must serve within 60 s while two hosts are healthy
and connected.
"""

import argparse
import random
from pathlib import Path

from ..cluster import start_cluster
from ..common import argument_parser, run_main
from .campaign import draw, run_campaign
from .faults import FAULTS
from .workload import SETUP


def _kinds(text: str) -> list[str]:
    kinds = text.split(",")
    for kind in kinds:
        if kind not in FAULTS:
            raise argparse.ArgumentTypeError(f"no fault {kind!r}; choose from {', '.join(FAULTS)}")
    return kinds


def main() -> int:
    parser = argument_parser("degraded", __doc__)
    parser.add_argument("--faults", type=int, default=200, help="number of faults (default: 200)")
    parser.add_argument("--seed", type=int, help="selects the faults (default: random)")
    parser.add_argument("--only", type=_kinds, metavar="KIND,...", help=", ".join(FAULTS))
    parser.add_argument("--logs", type=Path, metavar="DIR", help="save the logs of violations here")
    args = parser.parse_args()
    if args.faults < 1:
        parser.error("--faults must be positive")
    seed = random.randrange(1 << 32) if args.seed is None else args.seed
    print(f"seed {seed}", flush=True)

    kinds = draw(args.only or list(FAULTS), args.faults, seed)
    with start_cluster(args.starling, SETUP) as cluster:
        return 1 if run_campaign(cluster, kinds, seed, args.logs) else 0


if __name__ == "__main__":
    run_main(main)
