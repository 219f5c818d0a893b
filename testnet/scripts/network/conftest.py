from concurrent.futures import ThreadPoolExecutor

import pytest

from ..cluster import Cluster, Setup
from ..common import apt_install, image_archive
from ..common.hosts import Host
from ..kubernetes.install import install_kubectl
from ..kubernetes.kubectl import LISTEN
from .lab import ACME_DIRECTORY, OUTSIDE_ADDRESS, OUTSIDE_NAME, NatHost, resolver
from .steps import IDLE, RECORDS, WEB_HOST, WEB_PORT, reset, start_service
from .toolbox import UDP_PORT, toolbox_archive

PACKAGES = [
    *("bind9-dnsutils", "conntrack", "curl", "dnsmasq-base", "hey", "openssl", "pebble"),
    *("procps", "python3-websocket", "tcpdump"),
]


def install() -> None:
    apt_install(*PACKAGES)
    install_kubectl()
    toolbox_archive()
    image_archive("postgres")


def prepare(cluster: Cluster) -> None:
    # No scenario may reach the default directory.
    cluster.first.cli("network", "configure", "--acme-directory", ACME_DIRECTORY)
    with ThreadPoolExecutor() as pool:
        load = ("image", "load", "-i", toolbox_archive())
        list(pool.map(lambda host: host.cli(*load, timeout=600), cluster.hosts))
    start_service(
        cluster,
        # These replicas run throughout, so more frequent checks would be a constant load.
        *("web", "--global", "--ready-http=80", "--ready-interval=1s", "--network-alias", "www"),
        *(
            "--route",
            f"{WEB_HOST}:80",
            "-p",
            f"published={WEB_PORT},target=80,mode=ingress",
        ),
        *("-p", f"published={UDP_PORT},target={UDP_PORT},protocol=udp,mode=ingress"),
    )
    start_service(cluster, "client", "--global", "--cap-add", "NET_RAW", command=IDLE)
    records = {OUTSIDE_NAME: OUTSIDE_ADDRESS, **RECORDS}
    cluster.cleanup.enter_context(resolver(cluster.scratch, records))
    reset(cluster)


@pytest.fixture
def cluster_setup() -> Setup:
    hosts = [Host, Host, NatHost]
    return Setup(flags=[LISTEN], hosts=hosts, install=install, prepare=prepare, reset=reset)
