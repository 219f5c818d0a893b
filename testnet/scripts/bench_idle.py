"""The traffic of an idle node among five, with one container in the cluster."""

import json
import time
from pathlib import Path

from .cluster import Cluster, Setup, load_busybox, start_cluster
from .common import Failure, Report, expect, image_name, run
from .common.hosts import Host
from .network.steps import expect_direct

SECONDS_PER_MONTH = 30 * 86400
# By the value of --metered.
MAX_GB = {"false": 8, "true": 1}
SETTLE_SECONDS = 30
# Covers one rekeying of each tunnel.
MEASURED_SECONDS = 130


def measure(binary: Path, report: Report) -> None:
    with start_cluster(binary, Setup(hosts=[Host] * 5, prepare=load_busybox)) as cluster:
        service = ["-d", "--replicas", "1", "--init", image_name("busybox"), "sleep", "1d"]
        cluster.first.cli("run", "--pull", "never", *service)
        expect_direct(cluster)
        for metered, most in MAX_GB.items():
            cluster.first.cli("network", "configure", f"--metered={metered}")
            time.sleep(SETTLE_SECONDS)
            before = frame_bytes(cluster)
            time.sleep(MEASURED_SECONDS)
            moved = max(new - old for new, old in zip(frame_bytes(cluster), before, strict=True))
            monthly = moved / MEASURED_SECONDS * SECONDS_PER_MONTH / 1e9
            with report.test(
                f"the busiest node with --metered={metered}: {monthly:.2f} GB a month"
            ):
                states = {node["state"] for node in cluster.first.items("node", "ls")}
                expect("states of the nodes", states, {"ready"})
                if monthly > most:
                    raise Failure(f"the target is at most {most} GB")


def frame_bytes(cluster: Cluster) -> list[int]:
    """Return what each host has sent and received, with Ethernet headers."""
    links = json.loads(run("ip", "-json", "-stats", "link", "show", "master", "lan").stdout)
    counters = {link["ifname"]: link["stats64"] for link in links}
    return [
        sum(counters[host.name][way]["bytes"] for way in ("rx", "tx")) for host in cluster.hosts
    ]
