"""Run PostgreSQL and SQLite on replicated volumes through seeded faults on three hosts.

By default PostgreSQL is a Compose project with an elastic volume, and SQLite has a fixed volume.
After each fault the volumes must become healthy with no command typed, and both databases must have
every acknowledged row. At the end, pg_amcheck, integrity_check and e2fsck must pass.

With --tiebreaker there are two hosts and a store, OpenSSH or MinIO, which has faults too.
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
from . import pair_faults
from .databases import Database, Postgres, Sqlite, clients
from .disks import Canary
from .faults import DECK, FAULTS, FAULTY_HOSTS, NEED_HARDWARE, Round, log
from .pair_faults import PairRound
from .steps import rescued
from .tiebreaker import STORES, Store, install_stores, wait_for_votes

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


def _install_with_stores() -> None:
    _install()
    install_stores()


PAIR_SETUP = replace(SETUP, hosts=[Host, Host], install=_install_with_stores)


def run_campaign(
    cluster: Cluster,
    kinds: Sequence[str],
    seed: int,
    copies: int = 2,
    elastic: Sequence[str] = (Postgres.name,),
    store: Store | None = None,
) -> None:
    """`elastic` names the databases that run as projects. `store` is the tie-breaker of a pair."""
    databases = [Postgres(cluster), Sqlite(cluster)]
    for database in databases:
        start = database.start_as_project if database.name in elastic else database.start
        # Short enough for the longer faults to start a rebuild.
        start(cluster.first, copies, "--rebuild-after=30s")
    with clients(databases, cluster.hosts):
        recover(cluster, databases)
        canaries = {}
        for database in databases:
            primary = database.volume.wait_healthy().primary
            database.sync_settings(primary)
            canaries[database] = Canary(database.volume, primary)
        for number, kind in enumerate(kinds, 1):
            started, choices = time.monotonic(), random.Random(f"{seed}/{number}")
            database = choices.choice(databases)
            if store:
                wait_for_votes(cluster)
            roles = database.volume.wait_healthy()
            log(f"== {kind}: {database.name} on {roles.primary.name}, replica {roles.replica.name}")
            if store:
                pair_faults.FAULTS[kind](
                    PairRound(database, canaries[database], roles, choices, store)
                )
            else:
                FAULTS[kind](Round(database, canaries[database], roles, choices))
            recover(cluster, databases)
            if number % FAULTS_PER_COMPARISON == 0 or number == len(kinds):
                for database in databases:
                    cluster.first.cli("volume", "verify", database.volume.name)
                    canaries[database].expect_served(database.volume.wait_healthy().primary)
            log(f"passed {number}: {kind} ({time.monotonic() - started:.1f} s)")
        if store:
            wait_for_votes(cluster)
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


def _job_names(host: Host) -> list[str]:
    return [job["name"] for job in host.listed("jobs")] if host.is_up() else []


def report_failure(cluster: Cluster, logs: Path | None) -> None:
    print(cluster.describe())
    for host in cluster.powered:
        if len(cluster.hosts) == 2:
            print(f"{host.name}: {host.cli('cluster', 'tiebreaker', 'status', check=False).stdout}")
        for name in _job_names(host):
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
    parser.add_argument(
        "--elastic",
        nargs="*",
        choices=[Postgres.name, Sqlite.name],
        default=[Postgres.name],
        metavar="DATABASE",
        help="those on a project's volume: none, or any of %(choices)s (default: postgres)",
    )
    parser.add_argument("--tiebreaker", choices=STORES, help="use two hosts and this kind of store")
    every_kind = {**FAULTS, **pair_faults.FAULTS}
    parser.add_argument("--only", nargs="+", choices=every_kind, metavar="KIND", help="%(choices)s")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="save the logs of a failure here")
    args = parser.parse_args()
    if args.faults < 1:
        parser.error("--faults must be positive")
    if args.tiebreaker and args.copies != 2:
        parser.error("--tiebreaker has two hosts; omit --copies")
    whole_deck = pair_faults.DECK if args.tiebreaker else DECK
    if unfit := sorted(set(args.only or ()) - set(whole_deck)):
        advice = "omit" if args.tiebreaker else "add"
        parser.error(f"these hosts cannot have {', '.join(unfit)}; {advice} --tiebreaker")
    seed = random.randrange(1 << 32) if args.seed is None else args.seed
    print(f"seed {seed}", flush=True)

    deck, order = args.only or whole_deck, random.Random(seed)
    kinds: list[str] = []
    while len(kinds) < args.faults:
        kinds += order.sample(deck, len(deck))[: args.faults - len(kinds)]
    setup = PAIR_SETUP if args.tiebreaker else SETUP
    if NEED_HARDWARE.intersection(kinds):
        setup = replace(SETUP, hosts=[*[Hardware()] * FAULTY_HOSTS, Host])
    report = Report()
    with start_cluster(args.starling, setup) as cluster, report.test("no commit is lost"):
        try:
            store = None
            if args.tiebreaker:
                store = Store(
                    cluster.cleanup.enter_context(STORES[args.tiebreaker](cluster.scratch))
                )
                store.set(cluster.first)
            run_campaign(cluster, kinds, seed, args.copies, args.elastic, store)
        except Failure as failure:
            log(f"failed: {failure}")
            report_failure(cluster, args.logs)
            raise
        print(", ".join(f"{count} {kind}" for kind, count in Counter(kinds).most_common()))
    return report.finish()


if __name__ == "__main__":
    run_main(main)
