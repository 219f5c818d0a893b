"""The time without answers after the holder of an address loses its link, beside keepalived.

Both run on the same two hosts at once, and each round cuts the current holder of one of them.
"""

import random
import socket
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from .cluster import Setup, start_cluster
from .common import Failure, Report, apt_install, run
from .common.hosts import Host
from .network.floating import ADDRESS, only_holder
from .network.lab import background

KEEPALIVED_ADDRESS = "192.0.2.51"
KEEPALIVED = f"""vrrp_instance bench {{
    interface eth0
    virtual_router_id 51
    virtual_ipaddress {{
        {KEEPALIVED_ADDRESS}
    }}
}}
"""
# Any port that is open on both hosts.
MEMBER_PORT = 7827
ROUNDS = 5
SETTLE_SECONDS = 8
GAP_MAX = 30


def measure(binary: Path, report: Report) -> None:
    apt_install("keepalived")
    with start_cluster(binary, Setup(hosts=[Host, Host])) as cluster, ExitStack() as servers:
        cluster.first.cli("network", "address", "add", ADDRESS)
        config = cluster.write("keepalived", {"conf": KEEPALIVED}) / "conf"
        for host in cluster.hosts:
            command = [*host.prefix, "keepalived", "--dont-fork", "--vrrp", "--use-file", config]
            servers.enter_context(background(*command, log=host.directory / "keepalived.log"))
        addresses = {"starling": ADDRESS, "keepalived": KEEPALIVED_ADDRESS}
        gaps: dict[str, list[float]] = {name: [] for name in addresses}
        for _ in range(ROUNDS):
            for name, address in addresses.items():
                gaps[name].append(gap(cluster.hosts, address))
    for name, each in gaps.items():
        rounds = ", ".join(f"{seconds:.2f}" for seconds in each)
        print(f"{name:16}{statistics.median(each):8.2f} s to move ({rounds})", flush=True)
    ratio = statistics.median(gaps["starling"]) / statistics.median(gaps["keepalived"])
    with report.test(f"failover against keepalived: {ratio:.2f}"):
        if ratio > 1:
            raise Failure("the target is at most 1")


def gap(hosts: Sequence[Host], address: str) -> float:
    # The cut must not be in step with either protocol's timer.
    time.sleep(SETTLE_SECONDS + random.random())
    holder = only_holder(hosts, address)
    socket.create_connection((address, MEMBER_PORT), 5).close()
    run("ip", "link", "set", holder.name, "down")
    cut = time.monotonic()
    try:
        while time.monotonic() - cut < GAP_MAX:
            with suppress(OSError), socket.create_connection((address, MEMBER_PORT), 0.05):
                return time.monotonic() - cut
        raise Failure(f"{address} did not move")
    finally:
        run("ip", "link", "set", holder.name, "up")
