"""Run real applications on a one-node cluster, and use each through its own client."""

import socket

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
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"{', '.join(HOST_PACKAGES)} (default: all)"
    )
    parser.add_argument(
        "--docker", action="store_true", help="use Debian's Docker, to validate images and tests"
    )
    args = parser.parse_args()
    available = [*CONTAINERS] if args.docker else [*CONTAINERS, *PROCESSES]
    names: list[str] = list(dict.fromkeys(args.names)) or available
    for name in names:
        if name not in available:
            parser.error(f"cannot test {name!r}; choose from {', '.join(available)}")

    packages = [package for name in names for package in HOST_PACKAGES[name]]
    apt_install("iproute2", *packages, *(DOCKER_PACKAGES if args.docker else []))
    archives = {name: image_archive(name) for name in names if name in CONTAINERS}
    enter_private_namespaces()

    report = Report()
    with scratch_dir() as scratch:
        # The host's own entry may have an address that this network namespace lacks.
        (scratch / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {socket.gethostname()}\n")
        run("mount", "--bind", scratch / "hosts", "/etc/hosts")
        state = scratch / "daemon"
        daemon: Daemon = Docker(state) if args.docker else Agent(args.starling, state)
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
    return report.finish()


if __name__ == "__main__":
    run_main(main)
