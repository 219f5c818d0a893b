"""What happens to volumes and images when a host is lost."""

import secrets
import time
from concurrent.futures import ThreadPoolExecutor

from ..cluster import Cluster
from ..common import expect, image_name, succeeds, wait_until
from ..common.hosts import partitioned
from .steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    archives,
    create_volume,
    daemon,
    eventually,
    expect_copies,
    expect_file,
    expect_running,
    expect_waiting,
    record,
    start_service,
)


def test_lost_node_keeps_its_data(cluster: Cluster) -> None:
    """One outage covers every policy, because detecting it takes several seconds."""
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "scratchpad", n3, "--cache")
    with cluster.cordoned(n1, n3):
        start_service(
            cluster, "pair", "-v", "shards:/data", on_start=record("shard", "$STARLING_INDEX")
        )
        expect_running(cluster, "pair", n2)
    with cluster.cordoned(n1, n2):
        n1.cli("scale", "pair=2")
        expect_running(cluster, "pair", n2, n3)
    expect_file(cluster, "shard", {"n2": "1", "n3": "2"})
    # Replacements can only go to n2, which makes their place predictable.
    n1.cli("node", "cordon", n1.name)
    services = {
        "db": ["-v", "ledger:/data"],
        "anonymous": [],
        "cached": ["-v", "scratchpad:/data"],
        "replaced": ["-v", "expendable:/data", "--on-loss", "replace"],
        "abandoned": ["-v", "given-up:/data"],
    }
    with cluster.cordoned(n2):
        for name, mounts in services.items():
            image = image_name("busybox" if mounts else "stateful")
            start_service(cluster, name, *mounts, on_start=record(f"by-{name}"), image=image)
        for name in services:
            expect_file(cluster, f"by-{name}", {"n3": "n3"})
    for volume in ("ledger", "expendable", "given-up"):
        expect_copies(cluster, volume, ["n3 current"])

    n3.power_off()
    # These two failovers also show that the others have had their chance.
    for name in ("cached", "replaced"):
        expect_file(cluster, f"by-{name}", {"n2": "n2"})
    expect_waiting(cluster, "db", "n3")
    expect("reachable", cluster.volumes()["ledger"]["copies"][0]["reachable"], False)
    start_service(cluster, "late", "-v", "ledger:/data", on_start=record("by-late"))
    expect_waiting(cluster, "late", "ledger")
    n1.cli("volume", "abandon", "given-up")
    expect_file(cluster, "by-abandoned", {"n2": "n2"})
    for name in ("db", "anonymous", "late"):
        expect_file(cluster, f"by-{name}", {})
    expect_file(cluster, "shard", {"n2": "1"})

    # The jobs were accepted by n1, and must not need it to resume.
    n1.power_off()
    n3.boot()
    for name in ("db", "anonymous"):
        expect_file(cluster, f"by-{name}", {"n3": "n3 n3"})
    expect_file(cluster, "by-late", {"n3": "n3"})
    expect_file(cluster, "shard", {"n2": "1", "n3": "2 2"})
    n1.boot()
    expect_copies(cluster, "given-up", ["n2 current", "n3 diverged"])
    expect_running(cluster, "abandoned", n2)
    expect_copies(cluster, "expendable", ["n2 diverged", "n3 current"])
    expect_running(cluster, "replaced", n3)
    _diverged_copy_is_kept_until_removed(cluster)


def _diverged_copy_is_kept_until_removed(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    n1.cli("rm", "abandoned")
    eventually("the users of given-up", lambda: cluster.volumes()["given-up"]["used_by"], [])
    n1.cli("volume", "prune", "--force", "--all", "--all-nodes")
    expect_copies(cluster, "given-up", ["n2 current", "n3 diverged"])
    archive = cluster.scratch / "diverged.tar"
    n1.cli("volume", "export", "given-up", "--node", n3.name, "-o", archive)
    expect("the export has the data", succeeds("tar", "-tf", archive, "by-abandoned"), True)
    n1.cli("volume", "rm", "given-up", "--node", n3.name)
    expect_file(cluster, "by-abandoned", {"n2": "n2"})


def test_new_volume_needs_a_complete_view(cluster: Cluster) -> None:
    """A restarted node cannot know whether the others have started the job meanwhile."""
    n1, n2, n3 = cluster.hosts
    for host in cluster.hosts:
        host.cli("node", "cordon", host.name)
    start_service(cluster, "db", "-v", "ledger:/data", on_start=record("rows"))
    eventually("n2 to know the job", lambda: len(n2.listed("jobs")), 1)
    for host in (n2, n3, n1):
        host.power_off()
    n2.boot()
    n2.cli("node", "uncordon", n2.name)
    wait_until("`why` to name the hosts", lambda: "node rm" in n2.cli("why", "db").stdout, TIMEOUT)
    # A new job is this node's own. With this policy, its volume needs nobody else either.
    flags = ["-d", "--name", "other", "--on-loss", "replace", "-v", "notes:/data"]
    other = [*flags, BUSYBOX, *daemon(record("notes"))]
    expect("accepted, not replicated", n2.cli(*RUN, *other, check=False).returncode, 3)
    expect_file(cluster, "notes", {"n2": "n2"})
    expect_file(cluster, "rows", {})

    # A majority is enough, without the node that accepted the job.
    n3.boot()
    expect_file(cluster, "rows", {"n2": "n2"})

    # The link returns while the command waits for a majority, and before that volume's record.
    with ThreadPoolExecutor() as pool:
        with partitioned(n1):
            n1.boot()
            create = pool.submit(n1.cli, "volume", "create", "notes", "--node=n1", check=False)
            time.sleep(1)
        expect("exit code of a second create", create.result().returncode, 1)
    expect_copies(cluster, "notes", ["n2 current"])


def test_failover_needs_no_registry(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    token = secrets.token_hex()
    script = cluster.scratch / "shipped.sh"
    script.write_text(f"# {token}\nexec sleep 2d\n")
    n3.cli("image", "load", "-i", archives()["rare"])
    with cluster.cordoned(n1, n2):
        start_service(cluster, "web", image=image_name("rare"), through=n3)
        flags = ["-d", "--name", "worker", "--replicas", "1", "--exec", "--ship", str(script)]
        n3.cli("run", *flags, "--", "sh", script.name)
        expect_running(cluster, "web", n3)
        expect_running(cluster, "worker", n3)

    eventually(
        "a second node to have the image",
        lambda: len(n1.json("image", "where", image_name("rare"))["image"]["nodes"]),
        2,
    )
    wait_until(
        "a second node to have the shipped file",
        lambda: succeeds("grep", "-rqF", token, n1.path(n1.data), n2.path(n2.data)),
        TIMEOUT,
    )
    n3.power_off()
    eventually(
        "both services to run on the surviving hosts",
        lambda: [len(n1.processes("sleep", it) + n2.processes("sleep", it)) for it in ("1d", "2d")],
        [1, 1],
    )
