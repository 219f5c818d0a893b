"""Test the Docker Engine API on three hosts with the Docker CLI, Docker Compose and Traefik.

The suite `sdk` runs only when named. It compares Starling with dockerd on docker-py's tests.
"""

import os
from pathlib import Path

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
from ..common.hosts import HOST_PACKAGES
from ..compose.shop import shop_images
from . import api, changes, compose, containers, files, images, mounted, sdk, swarm
from .client import Tools, install_tools
from .cluster import docker_cluster
from .registry import REGISTRY_PACKAGES

SUITES = {
    "api": api.SCENARIOS,
    "images": images.SCENARIOS,
    "swarm": swarm.SCENARIOS,
    "compose": compose.SCENARIOS,
    "mounted": mounted.SCENARIOS,
    "files": files.SCENARIOS,
    "changes": changes.SCENARIOS,
    "containers": containers.SCENARIOS,
}
SCENARIOS = {
    f"{suite}/{scenario.__name__.replace('_', '-')}": scenario
    for suite, scenarios in SUITES.items()
    for scenario in scenarios
}


def main() -> int:
    parser = argument_parser("docker", __doc__)
    parser.add_argument(
        "suites", nargs="*", metavar="SUITE", help=f"{', '.join(SUITES)}, sdk, or SUITE/SCENARIO"
    )
    args = parser.parse_args()
    words = args.suites or list(SUITES)
    for word in words:
        if word != "sdk" and not any(name.startswith(word) for name in SCENARIOS):
            parser.error(f"no suite {word!r}; choose from sdk, {', '.join(SCENARIOS)}")
    names = [name for name in SCENARIOS if name.startswith(tuple(words))]

    apt_install(*HOST_PACKAGES, *REGISTRY_PACKAGES, "buildah", "runc")
    tools = install_tools()
    image_archive("busybox")
    if any(name.startswith("compose") for name in names):
        shop_images()
    if any(name.startswith("mounted") for name in names):
        mounted.traefik_image()
        mounted.curl_image()
    suite = sdk.install_suite() if "sdk" in words else None
    enter_private_namespaces()

    report = Report()
    if names:
        with scratch_dir() as scratch:
            isolate_buildah(scratch)
            run_scenarios(names, args.starling, tools, scratch, report)
    if suite:
        with scratch_dir() as scratch:
            isolate_buildah(scratch)
            sdk.compare(suite, args.starling, scratch, report)
    return report.finish()


def isolate_buildah(scratch: Path) -> None:
    """Give the agents' builds an empty cache, and keep their images out of the host's store."""
    config = scratch / "storage.conf"
    paths = f'graphroot = "{scratch}/buildah"\nrunroot = "{scratch}/buildah-run"'
    config.write_text(f'[storage]\ndriver = "overlay"\n{paths}\n')
    os.environ["CONTAINERS_STORAGE_CONF"] = str(config)


def run_scenarios(
    names: list[str], binary: Path, tools: Tools, scratch: Path, report: Report
) -> None:
    with docker_cluster(binary, tools, scratch) as cluster:
        for name in names:
            with report.test(name):
                try:
                    SCENARIOS[name](cluster)
                except Failure as failure:
                    raise Failure(f"{failure}\n{cluster.describe()}") from failure
            cluster.reset()


if __name__ == "__main__":
    run_main(main)
