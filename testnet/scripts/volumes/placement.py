"""A task that names an existing volume runs where its data is, or waits."""

from ..common import expect, image_name
from .cluster import BUSYBOX, RUN, TIMEOUT, Cluster, daemon, eventually, record

MOUNT = ["-v", "ledger:/data"]


def every_job_kind_follows(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    cluster.create("ledger", n3)
    cluster.batch(record("seed"), *MOUNT)
    once = ["sh", "-ec"]
    jobs = {
        "service": ["--replicas", "1", *MOUNT, BUSYBOX, *daemon(record("by-service"))],
        "batch": [*MOUNT, BUSYBOX, *once, record("by-batch")],
        "array": ["--array", "3", *MOUNT, BUSYBOX, *once, record("by-array")],
        "reader": [
            "-v",
            "ledger:/data:ro",
            BUSYBOX,
            *once,
            "echo $STARLING_NODE $(cat /data/seed)",
        ],
    }
    # With the home node cordoned, only the volume keeps the tasks off the other two.
    with cluster.cordoned(n3):
        for name, args in jobs.items():
            n1.cli(*RUN, "-d", "--name", name, *args)
        script = f"[ -e /data/by-cron ] || {{ {record('by-cron')}; }}"
        n1.cli(*RUN, "--name", "cron", "--cron", "* * * * * *", *MOUNT, BUSYBOX, *once, script)
        script = record("by-dispatch")
        n1.cli(*RUN, "--name", "manual", "--cron", "@never", *MOUNT, BUSYBOX, *once, script)
        n1.cli("dispatch", "-d", "--name", "dispatch", "manual")
        for name in [*jobs, "dispatch"]:
            cluster.expect_waiting(name, "ledger")
    n1.cli(
        *RUN, "-d", "--name", "global", "--global", *MOUNT, BUSYBOX, *daemon(record("by-global"))
    )

    for kind in ("service", "batch", "cron", "dispatch", "global"):
        cluster.expect_file(f"by-{kind}", {"n3": "n3"})
    n1.cli("stop", "cron")
    cluster.expect_file("by-array", {"n3": "n3 n3 n3"})
    n1.cli("wait", "reader", timeout=TIMEOUT)
    expect("the reader's node and data", n1.cli("logs", "reader").stdout, "n3 n3\n")
    cluster.expect_copies("ledger", ["n3 current"])


def constraint_does_not_override(cluster: Cluster) -> None:
    n3 = cluster.hosts[2]
    cluster.create("ledger", n3)
    cluster.service("db", *MOUNT, "--constraint", "node.hostname!=n3", on_start=record("rows"))
    cluster.expect_waiting("db", "ledger")
    cluster.expect_file("rows", {})
    cluster.expect_copies("ledger", ["n3 current"])


def volumes_on_two_nodes_block_a_task(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    cluster.create("ledger", n2)
    cluster.create("journal", n3)
    cluster.service("db", *MOUNT, "-v", "journal:/journal", on_start=record("rows"))
    cluster.expect_waiting("db", "ledger")
    n1.cli("volume", "move", "ledger", n3.name)
    cluster.expect_file("rows", {"n3": "n3"})


def sharing_jobs_run_together(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    with cluster.cordoned(n1, n3):
        cluster.service("writer", *MOUNT, on_start=record("rows", "writer"))
        cluster.expect_file("rows", {"n2": "writer"})
    cluster.expect_copies("ledger", ["n2 current"])
    cluster.service("others", *MOUNT, on_start=record("rows", "other"), replicas=2, through=n3)
    cluster.expect_file("rows", {"n2": "writer other other"})
    expect("users", sorted(cluster.volumes()["ledger"]["used_by"]), ["others", "writer"])


def each_replica_has_a_copy(cluster: Cluster) -> None:
    n1 = cluster.hosts[0]
    flags = [*MOUNT, "--replicas-max-per-node", "1"]
    cluster.service("db", *flags, on_start=record("owner", "$STARLING_INDEX"), replicas=3)
    cluster.expect_running("db", *cluster.hosts)
    owners = {task["node_name"]: str(task["slot"]["index"]) for task in n1.items("ps", "db")}
    cluster.expect_file("owner", owners)
    cluster.expect_copies("ledger", ["n1 current", "n2 current", "n3 current"])

    cluster.service("shipper", *MOUNT, on_start=record("shipped", "$STARLING_INDEX"), replicas=3)
    cluster.expect_file("shipped", owners)
    expect("the copy of a batch job", cluster.batch("cat /data/owner", *MOUNT), "1")


def global_service_has_a_copy_per_node(cluster: Cluster) -> None:
    n1 = cluster.hosts[0]
    n1.cli(*RUN, "-d", "--name", "agent", "--global", *MOUNT, BUSYBOX, *daemon(record("rows")))
    cluster.expect_file("rows", {host.name: host.name for host in cluster.hosts})
    cluster.expect_copies("ledger", ["n1 current", "n2 current", "n3 current"])


def namespaces_do_not_share(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    with cluster.cordoned(n1, n2):
        cluster.batch(record("rows", "shop"), "--namespace", "shop", *MOUNT)
        expect("files seen by blog", cluster.batch("ls /data", "--namespace", "blog", *MOUNT), "")
    cluster.expect_copies("shop/ledger", ["n3 current"])
    cluster.expect_copies("blog/ledger", ["n3 current"])
    n1.cli("volume", "rm", "blog/ledger")
    expect("data of shop", cluster.batch("cat /data/rows", "--namespace", "shop", *MOUNT), "shop")


def old_volume_is_adopted(cluster: Cluster) -> None:
    _, _, n3 = cluster.hosts
    n3.cli("down")
    # Where versions without volume objects kept a named volume.
    # No other scenario uses the name, or the volume would belong to their namespaces.
    directory = n3.path(n3.data / "run" / "volumes" / "legacy")
    directory.mkdir(parents=True)
    (directory / "rows").write_text("old\n")
    n3.up()
    cluster.expect_copies("legacy", ["n3 current"])
    cluster.batch(record("rows"), "--namespace", "shop", "-v", "legacy:/data")
    cluster.expect_file("rows", {"n3": "old n3"})
    cluster.expect_copies("shop/legacy", ["n3 current"])


def update_waits_for_capacity_at_home(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    cluster.create("ledger", n3)
    cluster.service("db", *MOUNT, on_start=record("rows", "start"), on_stop=record("rows", "stop"))
    cluster.service("large", "--reserve-memory", "6g", "--constraint", "node.hostname==n3")
    cluster.expect_running("large", n3)
    cluster.expect_file("rows", {"n3": "start"})

    n1.cli("update", "-d", "db", "--reserve-memory", "4g")
    eventually(
        "the update to wait",
        lambda: [job["name"] for job in n1.items("jobs") if job.get("updating", {}).get("stuck")],
        ["db"],
    )
    cluster.expect_file("rows", {"n3": "start"})
    n1.cli("rm", "large")
    cluster.expect_file("rows", {"n3": "start stop start"})


def plan_reports_image_volumes(cluster: Cluster) -> None:
    def pinned(image: str) -> bool:
        file = cluster.scratch / "plan.toml"
        file.write_text(f'[db]\nimage = "{image}"\npull = "never"\nreplicas = 1\n')
        promise = cluster.hosts[0].json("plan", file)["forecast"]["promise"]
        return bool(promise.get("waits_for_volumes"))

    expect("an image with a volume pins the service", pinned(image_name("stateful")), True)
    expect("an image without a volume pins the service", pinned(BUSYBOX), False)
    expect("volumes after plan", cluster.volumes(), {})


SCENARIOS = [
    every_job_kind_follows,
    constraint_does_not_override,
    volumes_on_two_nodes_block_a_task,
    sharing_jobs_run_together,
    each_replica_has_a_copy,
    global_service_has_a_copy_per_node,
    namespaces_do_not_share,
    old_volume_is_adopted,
    update_waits_for_capacity_at_home,
    plan_reports_image_volumes,
]
