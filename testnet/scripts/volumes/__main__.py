"""Test volumes on three hosts: placement, commands, moves, node loss, power cuts and healing.

Checks of data read the hosts' disks, so they do not depend on what the agents report.
"""

from ..common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    run_main,
    scratch_dir,
)
from ..common.hosts import HOST_PACKAGES, host_cluster
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from . import commands, failures, healing, moves, placement
from .cluster import Cluster

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for module in (commands, placement, moves, failures, healing)
    for scenario in module.SCENARIOS
}


def main() -> int:
    parser = argument_parser("volumes", __doc__)
    parser.add_argument(
        "words", nargs="*", metavar="WORD", help="run only the scenarios whose name contains a word"
    )
    args = parser.parse_args()
    for word in args.words:
        if not any(word in name for name in SCENARIOS):
            parser.error(f"no scenario matches {word!r}; choose from {', '.join(SCENARIOS)}")
    names = [name for name in SCENARIOS if any(word in name for word in args.words or [""])]

    apt_install(*HOST_PACKAGES, "procps")
    layers = [busybox_layer()]
    archives = {
        "busybox": write_archive("busybox", layers, BUSYBOX_CONFIG),
        "stateful": write_archive("stateful", layers, {**BUSYBOX_CONFIG, "Volumes": {"/data": {}}}),
        "rare": write_archive("rare", [busybox_layer("touch rare")], BUSYBOX_CONFIG),
    }
    enter_private_namespaces()

    report = Report()
    with scratch_dir() as scratch, host_cluster(args.starling, 3, scratch) as hosts:
        cluster = Cluster(hosts, scratch, archives)
        for host in hosts:
            host.cli("image", "load", "-i", archives["busybox"])
            host.cli("image", "load", "-i", archives["stateful"])
        for name in names:
            with report.test(name):
                try:
                    SCENARIOS[name](cluster)
                except Failure as failure:
                    raise Failure(f"{failure}\n{cluster.describe()}") from failure
            cluster.reset()
    return report.finish()


if __name__ == "__main__":
    run_main(main)
