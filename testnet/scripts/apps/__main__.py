"""Run real applications, and use each through its own client.

Spark runs on three nodes, and only if it is named. The others share a one-node cluster.
"""

import socket
from collections.abc import Mapping, Sequence
from pathlib import Path

from ..common import (
    Agent,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    run,
    run_main,
    scratch_dir,
)
from ..common.docker import DOCKER_PACKAGES, Docker
from . import spark
from .containers import Daemon, jvm, nginx, postgres, redis, sshd
from .processes import git, python

CONTAINERS = {test.__name__: test for test in (nginx, postgres, redis, jvm, sshd)}
PROCESSES = {test.__name__: test for test in (python, git)}
HOST_PACKAGES = {
    "nginx": ["curl"],
    "postgres": ["postgresql-client"],
    "redis": ["redis-tools"],
    "jvm": [],
    "sshd": ["openssh-client"],
    "python": ["python3"],
    "git": ["git"],
}


def main() -> int:
    parser = argument_parser("apps", __doc__)
    choices = f"{', '.join(HOST_PACKAGES)}, spark[.TEST] (default: all but spark)"
    parser.add_argument("names", nargs="*", metavar="NAME", help=choices)
    parser.add_argument(
        "--docker", action="store_true", help="use Debian's Docker, to validate images and tests"
    )
    args = parser.parse_args()
    available = [*CONTAINERS] if args.docker else [*CONTAINERS, *PROCESSES]
    names: list[str] = list(dict.fromkeys(args.names)) or available
    if not args.docker:
        available = [*available, "spark", *spark.TESTS]
    for name in names:
        if name not in available:
            parser.error(f"cannot test {name!r}; choose from {', '.join(available)}")
    spark_tests = [name for name in spark.TESTS if {name, "spark"} & set(names)]
    names = [name for name in names if name in HOST_PACKAGES]

    packages = [package for name in names for package in HOST_PACKAGES[name]]
    apt_install("iproute2", *packages, *(DOCKER_PACKAGES if args.docker else []))
    archives = {name: image_archive(name) for name in names if name in CONTAINERS}
    if spark_tests:
        spark.install()
    enter_private_namespaces()

    report = Report()
    if names:
        run_on_one_node(None if args.docker else args.starling, names, archives, report)
    if spark_tests:
        spark.run_tests(args.starling, spark_tests, report)
    return report.finish()


def run_on_one_node(
    starling: Path | None, names: Sequence[str], archives: Mapping[str, Path], report: Report
) -> None:
    """Without a Starling binary, use Docker."""
    with scratch_dir() as scratch:
        # The host's own entry may have an address that this network namespace lacks.
        (scratch / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {socket.gethostname()}\n")
        run("mount", "--bind", scratch / "hosts", "/etc/hosts")
        state = scratch / "daemon"
        daemon: Daemon = Agent(starling, state) if starling else Docker(state)
        with daemon:
            for name in names:
                work = scratch / name
                work.mkdir()
                with report.test(name):
                    if isinstance(daemon, Agent) and name in PROCESSES:
                        PROCESSES[name](daemon, work)
                    else:
                        daemon.cli("image", "load", "-i", archives[name], timeout=600)
                        CONTAINERS[name](daemon, work)


if __name__ == "__main__":
    run_main(main)
