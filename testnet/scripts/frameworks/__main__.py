"""Run Mesos frameworks and Marathon clients against a cluster of three agents."""

import sys
import traceback
from collections.abc import Callable

from ..common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    run_main,
    scratch_dir,
)
from ..common.checks import require_root
from ..common.hosts import HOST_PACKAGES
from .cluster import Cluster, start_cluster
from .install import install_clients
from .suites import access, failover, marathon, npm, offers, protocol, pymesos, tasks

Test = Callable[[Cluster], None]

SUITES = [protocol, access, offers, tasks, pymesos, npm, marathon, failover]
TESTS: dict[str, Test] = {
    f"{suite.__name__.rpartition('.')[2]}.{name.removeprefix('test_')}": test
    for suite in SUITES
    for name, test in vars(suite).items()
    if name.startswith("test_")
}
LOG_LINES = 8


def run_test(test: Test, cluster: Cluster) -> None:
    """Run a test and its cleanup, then check that it leaked no task and no offer."""
    log = cluster.scratch / "clients.log"
    log.write_text("")
    try:
        with cluster.cleanup:
            test(cluster)
        cluster.wait_until_idle()
    except Exception as error:
        frames = traceback.extract_tb(error.__traceback__)
        lines = [str(error) if isinstance(error, Failure) else repr(error)]
        lines += [f"at {it.name}, line {it.lineno}" for it in frames if "/suites/" in it.filename]
        lines += log.read_text().splitlines()[-LOG_LINES:]
        raise Failure("\n  ".join(lines)) from error


def main() -> int:
    suites = list(dict.fromkeys(name.partition(".")[0] for name in TESTS))
    parser = argument_parser("frameworks", __doc__)
    parser.add_argument(
        "names", nargs="*", metavar="SUITE[.TEST]", help=f"{', '.join(suites)} (default: all)"
    )
    args = parser.parse_args()
    names = set(args.names or suites)
    for name in names - {*suites, *TESTS}:
        parser.error(f"no suite or test {name!r}; choose from {', '.join(suites)}")

    require_root()
    apt_install("busybox-static", "curl", "openssl", *HOST_PACKAGES)
    clients = install_clients()
    image_archive("busybox")
    enter_private_namespaces()
    sys.path.append(str(clients.python_path))

    report = Report()
    with scratch_dir() as scratch, start_cluster(args.starling, clients, scratch) as cluster:
        for name, test in TESTS.items():
            if names & {name, name.partition(".")[0]}:
                with report.test(name):
                    run_test(test, cluster)
    return report.finish()


if __name__ == "__main__":
    run_main(main)
