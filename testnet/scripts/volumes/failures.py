"""What happens to volumes and images when a host is lost."""

import secrets

from ..common import expect, image_name, succeeds, wait_until
from .cluster import BUSYBOX, RUN, TIMEOUT, Cluster, daemon, eventually, record


def lost_node_keeps_its_data(cluster: Cluster) -> None:
    """One outage covers every policy, because detecting it takes several seconds."""
    n1, n2, n3 = cluster.hosts
    cluster.create("scratchpad", n3, "--cache")
    with cluster.cordoned(n1, n3):
        cluster.service("pair", "-v", "shards:/data", on_start=record("shard", "$STARLING_INDEX"))
        cluster.expect_running("pair", n2)
    with cluster.cordoned(n1, n2):
        n1.cli("scale", "pair=2")
        cluster.expect_running("pair", n2, n3)
    cluster.expect_file("shard", {"n2": "1", "n3": "2"})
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
            cluster.service(name, *mounts, on_start=record(f"by-{name}"), image=image)
        for name in services:
            cluster.expect_file(f"by-{name}", {"n3": "n3"})
    for volume in ("ledger", "expendable", "given-up"):
        cluster.expect_copies(volume, ["n3 current"])

    n3.power_off()
    # These two failovers also show that the others have had their chance.
    for name in ("cached", "replaced"):
        cluster.expect_file(f"by-{name}", {"n2": "n2"})
    cluster.expect_waiting("db", "n3")
    expect("reachable", cluster.volumes()["ledger"]["copies"][0]["reachable"], False)
    cluster.service("late", "-v", "ledger:/data", on_start=record("by-late"))
    cluster.expect_waiting("late", "ledger")
    n1.cli("volume", "abandon", "given-up")
    cluster.expect_file("by-abandoned", {"n2": "n2"})
    for name in ("db", "anonymous", "late"):
        cluster.expect_file(f"by-{name}", {})
    cluster.expect_file("shard", {"n2": "1"})

    # The jobs were accepted by n1, and must not need it to resume.
    n1.power_off()
    n3.boot()
    for name in ("db", "anonymous"):
        cluster.expect_file(f"by-{name}", {"n3": "n3 n3"})
    cluster.expect_file("by-late", {"n3": "n3"})
    cluster.expect_file("shard", {"n2": "1", "n3": "2 2"})
    n1.boot()
    cluster.expect_copies("given-up", ["n2 current", "n3 diverged"])
    cluster.expect_running("abandoned", n2)
    cluster.expect_copies("expendable", ["n2 diverged", "n3 current"])
    cluster.expect_running("replaced", n3)
    _diverged_copy_is_kept_until_removed(cluster)


def _diverged_copy_is_kept_until_removed(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    n1.cli("rm", "abandoned")
    eventually("the users of given-up", lambda: cluster.volumes()["given-up"]["used_by"], [])
    n1.cli("volume", "prune", "--force")
    cluster.expect_copies("given-up", ["n2 current", "n3 diverged"])
    archive = cluster.scratch / "diverged.tar"
    n1.cli("volume", "export", "given-up", "--node", n3.name, "-o", archive)
    expect("the export has the data", succeeds("tar", "-tf", archive, "by-abandoned"), True)
    n1.cli("volume", "rm", "given-up", "--node", n3.name)
    cluster.expect_file("by-abandoned", {"n2": "n2"})


def new_volume_needs_a_complete_view(cluster: Cluster) -> None:
    """A restarted node cannot know whether the others have started the job meanwhile."""
    n1, n2, n3 = cluster.hosts
    for host in cluster.hosts:
        host.cli("node", "cordon", host.name)
    cluster.service("db", "-v", "ledger:/data", on_start=record("rows"))
    eventually("n2 to know the job", lambda: len(n2.items("jobs")), 1)
    for host in (n2, n3, n1):
        host.power_off()
    n2.boot()
    n2.cli("node", "uncordon", n2.name)
    wait_until("`why` to name the hosts", lambda: "node rm" in n2.cli("why", "db").stdout, TIMEOUT)
    # A new job is this node's own, and needs nobody else.
    other = ["-d", "--name", "other", "-v", "notes:/data", BUSYBOX, *daemon(record("notes"))]
    expect("accepted, not replicated", n2.cli(*RUN, *other, check=False).returncode, 3)
    cluster.expect_file("notes", {"n2": "n2"})
    cluster.expect_file("rows", {})

    # A majority is enough, without the node that accepted the job.
    n3.boot()
    cluster.expect_file("rows", {"n2": "n2"})


def failover_needs_no_registry(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    token = secrets.token_hex()
    script = cluster.scratch / "shipped.sh"
    script.write_text(f"# {token}\nexec sleep 2d\n")
    n3.cli("image", "load", "-i", cluster.archives["rare"])
    with cluster.cordoned(n1, n2):
        cluster.service("web", image=image_name("rare"), through=n3)
        flags = ["-d", "--name", "worker", "--replicas", "1", "--exec", "--ship", str(script)]
        n3.cli("run", *flags, "--", "sh", script.name)
        cluster.expect_running("web", n3)
        cluster.expect_running("worker", n3)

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


SCENARIOS = [lost_node_keeps_its_data, new_volume_needs_a_complete_view, failover_needs_no_registry]
