"""Test the cluster network on three hosts, one of them behind NAT.

Clients and servers are Debian's programs. The hosts reach nothing but the test's own servers.
"""

from ..common import (
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    image_archive,
    run_main,
    scratch_dir,
)
from ..common.hosts import HOST_PACKAGES
from . import balancing, ingress, isolation, malformed, names, tunnel
from .cluster import network_cluster
from .lab import OUTSIDE_ADDRESS, OUTSIDE_NAME, own_resolv_conf, resolver
from .toolbox import toolbox_archive

PACKAGES = [
    *("bind9-dnsutils", "conntrack", "curl", "dnsmasq-base", "hey", "openssl", "pebble"),
    *("procps", "python3-websocket", "tcpdump"),
]
# The last scenario of `tunnel` removes a node.
SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for module in (names, isolation, ingress, malformed, balancing, tunnel)
    for scenario in module.SCENARIOS
}


def main() -> int:
    parser = argument_parser("network", __doc__)
    parser.add_argument(
        "words", nargs="*", metavar="WORD", help="run only the scenarios whose name contains a word"
    )
    args = parser.parse_args()
    for word in args.words:
        if not any(word in name for name in SCENARIOS):
            parser.error(f"no scenario matches {word!r}; choose from {', '.join(SCENARIOS)}")
    chosen = [name for name in SCENARIOS if any(word in name for word in args.words or [""])]

    apt_install(*HOST_PACKAGES, *PACKAGES)
    toolbox = toolbox_archive()
    image_archive("postgres")
    enter_private_namespaces()

    report = Report()
    records = {OUTSIDE_NAME: OUTSIDE_ADDRESS, **ingress.RECORDS}
    with (
        scratch_dir() as scratch,
        own_resolv_conf(scratch),
        network_cluster(args.starling, scratch, toolbox) as cluster,
        resolver(scratch, records),
    ):
        for name in chosen:
            with cluster.explained():
                cluster.reset()
            with report.test(name), cluster.explained():
                SCENARIOS[name](cluster)
    return report.finish()


if __name__ == "__main__":
    run_main(main)
