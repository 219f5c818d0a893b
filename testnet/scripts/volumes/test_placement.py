"""A task that names an existing volume runs where its data is, or waits."""

from ..cluster import Cluster
from ..common import expect, image_name
from .steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    create_volume,
    daemon,
    eventually,
    expect_copies,
    expect_error,
    expect_file,
    expect_running,
    expect_waiting,
    record,
    run_batch,
    start_service,
)

MOUNT = ["-v", "ledger:/data"]


def test_every_job_kind_follows(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    create_volume(cluster, "ledger", n3)
    run_batch(cluster, record("seed"), *MOUNT)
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
            expect_waiting(cluster, name, "ledger")
    n1.cli(
        *RUN, "-d", "--name", "global", "--global", *MOUNT, BUSYBOX, *daemon(record("by-global"))
    )

    for kind in ("service", "batch", "cron", "dispatch", "global"):
        expect_file(cluster, f"by-{kind}", {"n3": "n3"})
    n1.cli("stop", "cron")
    expect_file(cluster, "by-array", {"n3": "n3 n3 n3"})
    n1.cli("wait", "reader", timeout=TIMEOUT)
    expect("the reader's node and data", n1.cli("logs", "reader").stdout, "n3 n3\n")
    expect_copies(cluster, "ledger", ["n3 current"])


def test_constraint_does_not_override(cluster: Cluster) -> None:
    n3 = cluster.hosts[2]
    create_volume(cluster, "ledger", n3)
    start_service(
        cluster, "db", *MOUNT, "--constraint", "node.hostname!=n3", on_start=record("rows")
    )
    expect_waiting(cluster, "db", "ledger")
    expect_file(cluster, "rows", {})
    expect_copies(cluster, "ledger", ["n3 current"])


def test_volumes_on_two_nodes_block_a_task(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "ledger", n2)
    create_volume(cluster, "journal", n3)
    start_service(cluster, "db", *MOUNT, "-v", "journal:/journal", on_start=record("rows"))
    expect_waiting(cluster, "db", "ledger")
    n1.cli("volume", "move", "ledger", n3.name)
    expect_file(cluster, "rows", {"n3": "n3"})


def test_sharing_jobs_run_together(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    with cluster.cordoned(n1, n3):
        start_service(cluster, "writer", *MOUNT, on_start=record("rows", "writer"))
        expect_file(cluster, "rows", {"n2": "writer"})
    expect_copies(cluster, "ledger", ["n2 current"])
    start_service(
        cluster, "others", *MOUNT, on_start=record("rows", "other"), replicas=2, through=n3
    )
    expect_file(cluster, "rows", {"n2": "writer other other"})
    expect("users", sorted(cluster.volumes()["ledger"]["used_by"]), ["others", "writer"])


def test_each_replica_has_a_copy(cluster: Cluster) -> None:
    n1 = cluster.hosts[0]
    flags = [*MOUNT, "--replicas-max-per-node", "1"]
    start_service(cluster, "db", *flags, on_start=record("owner", "$STARLING_INDEX"), replicas=3)
    expect_running(cluster, "db", *cluster.hosts)
    owners = {task["node_name"]: str(task["slot"]["index"]) for task in n1.items("ps", "db")}
    expect_file(cluster, "owner", owners)
    expect_copies(cluster, "ledger", ["n1 current", "n2 current", "n3 current"])

    start_service(
        cluster, "shipper", *MOUNT, on_start=record("shipped", "$STARLING_INDEX"), replicas=3
    )
    expect_file(cluster, "shipped", owners)
    expect("the copy of a batch job", run_batch(cluster, "cat /data/owner", *MOUNT), "1")


def test_global_service_has_a_copy_per_node(cluster: Cluster) -> None:
    n1 = cluster.hosts[0]
    n1.cli(*RUN, "-d", "--name", "agent", "--global", *MOUNT, BUSYBOX, *daemon(record("rows")))
    expect_file(cluster, "rows", {host.name: host.name for host in cluster.hosts})
    expect_copies(cluster, "ledger", ["n1 current", "n2 current", "n3 current"])
    n1.cli("rm", "agent")
    for flags in ([], ["--force"]):
        expect_error(n1, "ambiguous", "volume", "rm", *flags, "ledger")
    n1.cli("volume", "rm", "--node", "n2", "ledger")
    expect_copies(cluster, "ledger", ["n1 current", "n3 current"])
    n1.cli("volume", "rm", "--all-nodes", "ledger")
    eventually("the volumes", cluster.volumes, {})


def test_namespaces_do_not_share(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    with cluster.cordoned(n1, n2):
        run_batch(cluster, record("rows", "shop"), "--namespace", "shop", *MOUNT)
        expect(
            "files seen by blog", run_batch(cluster, "ls /data", "--namespace", "blog", *MOUNT), ""
        )
    expect_copies(cluster, "shop/ledger", ["n3 current"])
    expect_copies(cluster, "blog/ledger", ["n3 current"])
    n1.cli("volume", "rm", "blog/ledger")
    expect(
        "data of shop", run_batch(cluster, "cat /data/rows", "--namespace", "shop", *MOUNT), "shop"
    )


def test_old_volume_is_adopted(cluster: Cluster) -> None:
    _, _, n3 = cluster.hosts
    n3.cli("down")
    # Where versions without volume objects kept a named volume.
    # No other scenario uses the name, or the volume would belong to their namespaces.
    directory = n3.path(n3.data / "run" / "volumes" / "legacy")
    directory.mkdir(parents=True)
    (directory / "rows").write_text("old\n")
    n3.up()
    expect_copies(cluster, "legacy", ["n3 current"])
    run_batch(cluster, record("rows"), "--namespace", "shop", "-v", "legacy:/data")
    expect_file(cluster, "rows", {"n3": "old n3"})
    expect_copies(cluster, "shop/legacy", ["n3 current"])


def test_update_waits_for_capacity_at_home(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    create_volume(cluster, "ledger", n3)
    start_service(
        cluster, "db", *MOUNT, on_start=record("rows", "start"), on_stop=record("rows", "stop")
    )
    start_service(cluster, "large", "--reserve-memory", "6g", "--constraint", "node.hostname==n3")
    expect_running(cluster, "large", n3)
    expect_file(cluster, "rows", {"n3": "start"})

    n1.cli("update", "-d", "db", "--reserve-memory", "4g")
    eventually(
        "the update to wait",
        lambda: [job["name"] for job in n1.listed("jobs") if job.get("updating", {}).get("stuck")],
        ["db"],
    )
    expect_file(cluster, "rows", {"n3": "start"})
    n1.cli("rm", "large")
    expect_file(cluster, "rows", {"n3": "start stop start"})


def test_plan_reports_image_volumes(cluster: Cluster) -> None:
    def pinned(image: str) -> bool:
        file = cluster.scratch / "plan.toml"
        file.write_text(f'[db]\nimage = "{image}"\npull = "never"\nreplicas = 1\n')
        promise = cluster.hosts[0].json("plan", file)["forecast"]["promise"]
        return bool(promise.get("waits_for_volumes"))

    expect("an image with a volume pins the service", pinned(image_name("stateful")), True)
    expect("an image without a volume pins the service", pinned(BUSYBOX), False)
    expect("volumes after plan", cluster.volumes(), {})
