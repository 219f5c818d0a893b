"""Where the volumes of new projects go."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from ..common import run, wait_until
from ..compose.steps import service
from .steps import App

BLOCK_MIRROR_PORT = """table bridge no_mirror {{
    chain forward {{
        type filter hook forward priority 0
        iifname {0} tcp dport 7830 drop
        oifname {0} tcp dport 7830 drop
    }}
}}
"""


@pytest.mark.breadth
def test_primaries_and_replicas_spread(cluster):
    apps = [App(cluster, f"spread{number}") for number in range(6)]
    with ThreadPoolExecutor(3) as pool:
        roles = list(pool.map(App.deploy, apps))
    primaries = Counter(it.primary.name for it in roles)
    replicas = Counter(it.replica.name for it in roles)
    for counts in (primaries, replicas):
        assert set(counts) == cluster.names
        assert max(counts.values()) <= 3

    for number in range(2):
        local = App(cluster, f"local{number}")
        ports = [f"127.0.0.1:{8090 + number}:80"]
        local.project.define(
            {"db": service(restart="always", volumes=["./data:/data"], ports=ports)}
        )
        (local.project.files / "data").mkdir(exist_ok=True)
        (local.project.files / "data/file").write_text("delivered")
        assert local.deploy().primary == cluster.first


@pytest.mark.breadth
def test_a_node_that_blocks_the_mirror_port_gets_no_copy(cluster):
    """The first project makes that node the least loaded."""
    blocked = App(cluster, "first").deploy().spare
    app = App(cluster, "second")
    run("nft", "-f", "-", stdin=BLOCK_MIRROR_PORT.format(blocked.name))
    # `up` waits for the third vote, which that node cannot give yet.
    with ThreadPoolExecutor(1) as pool:
        up = pool.submit(app.up, "--copies=2")
        try:
            wait_until("two copies", lambda: app.volume.view()["replication"]["healthy"])
            states = app.volume.states()
        finally:
            run("nft", "delete table bridge no_mirror")
    up.result()
    assert set(states) == cluster.names - {blocked.name}
    app.expect_on(app.volume.wait_healthy().primary)
