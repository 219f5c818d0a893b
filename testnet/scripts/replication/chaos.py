"""Run PostgreSQL and SQLite on replicated volumes through seeded faults on three hosts.

After each fault the volumes must become healthy with no command typed, and both databases must have
every acknowledged row. At the end, pg_amcheck, integrity_check and e2fsck must pass.
"""

import random
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from ..cluster import Cluster, Setup, start_cluster
from ..common import Failure, Report, apt_install, argument_parser, image_archive, run, run_main
from ..common.hosts import Host, power_off_together, wait_for_members
from ..hardware import Hardware
from .databases import Database, Postgres, Sqlite, clients
from .disks import Canary
from .faults import DECK, FAULTS, FAULTY_HOSTS, NEED_HARDWARE, Round, log
from .steps import rescued

IMAGES = ["postgres", "python"]
FAULTS_PER_COMPARISON = 5


def _install() -> None:
    apt_install("postgresql-client")
    for image in IMAGES:
        image_archive(image)


def _load_images(cluster: Cluster) -> None:
    for host in cluster.hosts:
        for image in IMAGES:
            host.load(image)


SETUP = Setup(default_delays=True, install=_install, prepare=_load_images)


def run_campaign(cluster: Cluster, kinds: Sequence[str], seed: int, copies: int = 2) -> None:
    databases = [Postgres(cluster), Sqlite(cluster)]
    for database in databases:
        # Short enough for the longer faults to start a rebuild.
        database.start(cluster.first, copies, "--rebuild-after=30s")
    with clients(databases, cluster.hosts):
        recover(cluster, databases)
        Postgres.sync_settings(cluster.first)
        canaries = {database: Canary(database.volume, cluster.first) for database in databases}
        for number, kind in enumerate(kinds, 1):
            started, choices = time.monotonic(), random.Random(f"{seed}/{number}")
            database = choices.choice(databases)
            roles = database.volume.wait_healthy()
            log(f"== {kind}: {database.name} on {roles.primary.name}, replica {roles.replica.name}")
            FAULTS[kind](Round(database, canaries[database], roles, choices))
            recover(cluster, databases)
            if number % FAULTS_PER_COMPARISON == 0 or number == len(kinds):
                for database in databases:
                    cluster.first.cli("volume", "verify", database.name)
                    canaries[database].expect_served(database.volume.wait_healthy().primary)
            log(f"passed {number}: {kind} ({time.monotonic() - started:.1f} s)")
    check_at_end(cluster, databases)


def check_at_end(cluster: Cluster, databases: Sequence[Database]) -> None:
    for database in databases:
        database.check_integrity(database.volume.wait_healthy().primary)
        log(f"{database.name} acknowledged {len(database.acknowledged)} rows")
    _check_file_systems(cluster, databases)


def recover(cluster: Cluster, databases: Sequence[Database]) -> None:
    wait_for_members(cluster.hosts)
    for database in databases:
        # Until a commit succeeds, the hosts may report the health from before the fault.
        database.wait_for_commit()
        database.volume.wait_healthy()
        database.verify()


def _check_file_systems(cluster: Cluster, databases: Sequence[Database]) -> None:
    images = []
    for database in databases:
        roles = database.volume.wait_healthy()
        images += [(host, database.volume.image(host)) for host in (roles.primary, *roles.replicas)]
    power_off_together(cluster.hosts)
    for host in cluster.hosts:
        host.power_on()
    for host, image in images:
        with rescued(host, image) as files:
            if not any(files.iterdir()):
                raise Failure(f"{image} on {host.name} has no files")
    for host in cluster.hosts:
        host.up()


def report_failure(cluster: Cluster, logs: Path | None) -> None:
    print(cluster.describe())
    for host in cluster.powered:
        for name in (Postgres.name, Sqlite.name):
            for view in (["why", name], ["logs", "--tail=10", name]):
                result = host.cli(*view, check=False)
                print(f"{host.name}: starling {' '.join(view)}\n{result.stdout}{result.stderr}")
        if logs:
            (logs / host.name).mkdir(parents=True, exist_ok=True)
            for file in ("agent.log", "run/mirrors/daemon.log"):
                run("cp", host.path(host.data / file), logs / host.name, check=False)


def main() -> int:
    parser = argument_parser("chaos-mirror", __doc__)
    parser.add_argument("--faults", type=int, default=300, help="number of faults (default: 300)")
    parser.add_argument("--seed", type=int, help="selects the faults (default: random)")
    parser.add_argument("--copies", type=int, choices=[2, 3], default=2, help="of each volume")
    parser.add_argument("--only", nargs="+", choices=FAULTS, metavar="KIND", help="%(choices)s")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="save the logs of a failure here")
    args = parser.parse_args()
    if args.faults < 1:
        parser.error("--faults must be positive")
    seed = random.randrange(1 << 32) if args.seed is None else args.seed
    print(f"seed {seed}", flush=True)

    deck, order = args.only or DECK, random.Random(seed)
    kinds: list[str] = []
    while len(kinds) < args.faults:
        kinds += order.sample(deck, len(deck))[: args.faults - len(kinds)]
    setup = SETUP
    if NEED_HARDWARE.intersection(kinds):
        setup = replace(SETUP, hosts=[*[Hardware()] * FAULTY_HOSTS, Host])
    report = Report()
    with start_cluster(args.starling, setup) as cluster, report.test("no commit is lost"):
        try:
            run_campaign(cluster, kinds, seed, args.copies)
        except Failure as failure:
            log(f"failed: {failure}")
            report_failure(cluster, args.logs)
            raise
        print(", ".join(f"{count} {kind}" for kind, count in Counter(kinds).most_common()))
    return report.finish()


if __name__ == "__main__":
    run_main(main)
