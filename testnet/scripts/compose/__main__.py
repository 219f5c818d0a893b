"""Test Compose projects and image builds on three hosts.

`corpus DIR` instead compares how Starling and Docker Compose read each project under DIR.
"""

import shutil
from pathlib import Path

from ..common import (
    Agent,
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    run,
    run_main,
    scratch_dir,
)
from ..common.docker import DOCKER_PACKAGES
from ..common.hosts import CAPACITY, HOST_PACKAGES, host_cluster
from . import builds, commands, example, mounts, updates
from .cluster import Cluster
from .corpus import compare_corpus
from .shop import shop_images

DEFAULT_SUITES = {
    "commands": commands.SCENARIOS,
    "updates": updates.SCENARIOS,
    "mounts": mounts.SCENARIOS,
    "builds": builds.SCENARIOS,
    "example": example.SCENARIOS,
}
SUITES = {**DEFAULT_SUITES, "docker": [builds.docker_as_builder]}
BUILDAH_STORE = Path("/var/lib/containers")


def main() -> int:
    parser = argument_parser("compose", __doc__)
    parser.add_argument(
        "suites",
        nargs="*",
        metavar="SUITE",
        help=f"any of {', '.join(SUITES)} (default: all but docker), or `corpus DIR`",
    )
    parser.add_argument("-k", default="", metavar="WORD", help="only scenarios with this word")
    parser.add_argument(
        "--docker-compose",
        default="docker-compose",
        metavar="PROGRAM",
        help="the reference for `corpus`, version 5 or later",
    )
    args = parser.parse_args()
    match args.suites:
        case ["corpus", directory]:
            if not (reference := shutil.which(args.docker_compose)):
                parser.error("install Docker Compose, or name it with --docker-compose")
            return run_corpus(args.starling, Path(directory).resolve(), Path(reference).resolve())
        case suites if set(suites) <= set(SUITES):
            return run_suites(args.starling, suites or list(DEFAULT_SUITES), args.k)
    parser.error(f"choose from {', '.join(SUITES)}, or give `corpus DIR`")


def run_corpus(binary: Path, directory: Path, reference: Path) -> int:
    enter_private_namespaces()
    report = Report()
    with scratch_dir() as scratch, Agent(binary, scratch, flags=CAPACITY) as agent:
        compare_corpus(directory, reference, agent, report)
    return report.finish()


def run_suites(binary: Path, suites: list[str], word: str) -> int:
    scenarios = {
        f"{suite}.{scenario.__name__}": scenario
        for suite in suites
        for scenario in SUITES[suite]
        if word in scenario.__name__
    }
    if not scenarios:
        raise Failure(f"no scenario matches {word!r}")
    apt_install(*HOST_PACKAGES, "busybox-static", "buildah", "runc")
    busybox = image_archive("busybox")
    if "example" in suites:
        shop_images()
    if "docker" in suites:
        apt_install(*DOCKER_PACKAGES)
    enter_private_namespaces()

    report = Report()
    with scratch_dir() as scratch:
        # No scenario cuts the power, and the hosts' disks are much faster in memory.
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)
        # Every run starts with an empty build cache, and leaves that of this machine alone.
        BUILDAH_STORE.mkdir(exist_ok=True)
        (scratch / "buildah").mkdir()
        run("mount", "--bind", scratch / "buildah", BUILDAH_STORE)
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
        with host_cluster(binary, 3, scratch) as hosts:
            cluster = Cluster(hosts, scratch)
            hosts[1].cli("image", "load", "-i", busybox)
            for name, scenario in scenarios.items():
                with report.test(name):
                    try:
                        scenario(cluster)
                    except Failure as failure:
                        raise Failure(f"{failure}\n{cluster.describe()}") from failure
                cluster.reset()
    return report.finish()


if __name__ == "__main__":
    run_main(main)
