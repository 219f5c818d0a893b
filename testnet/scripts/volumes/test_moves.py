"""Moves of volumes, with and without power cuts and partitions."""

import os
import time

from ..cluster import Cluster
from ..common import expect, image_name, wait_until
from ..common.hosts import Host, partitioned
from . import tree
from .steps import (
    TIMEOUT,
    create_volume,
    directory_of,
    eventually,
    expect_copies,
    expect_file,
    expect_running,
    record,
    run_batch,
    start_service,
    without_udp,
)

# For a job whose host path all hosts share.
ANYWHERE = "--constraint=node.platform.os==linux"
MOUNT = ["-v", "ledger:/data"]
# On the slow link a payload takes 8 s, and the power is cut after its first MiB.
SLOW_LINK = "8mbit"
PAYLOAD_BYTES = 8 * tree.MIB

# Runs after the first copy, so only the final pass can carry these changes. The write to `large`
# keeps its size and modification time.
LAST_CHANGES = """
cd /data
touch -r large /tmp/time
echo changed | dd of=large bs=1 seek=2000000 conv=notrunc
touch -r /tmp/time large
echo appended >>plain
mv setuid renamed
rm empty
mkdir empty
rmdir empty-directory
ln -sfn elsewhere relative-link
ln unreadable new-hard-link
chown 5:6 fifo
chmod 600 sparse
truncate -s 10M sparse
touch changed
until [ -e /control/exit ]; do sleep 0.05; done
""".strip()


def test_move_keeps_metadata(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "ledger", n2)
    run_batch(cluster, record("marker"), *MOUNT)
    source = directory_of(cluster, n2, "marker")
    tree.populate(source)
    expected = tree.snapshot(source)

    n1.cli("volume", "move", "ledger", n3.name)
    expect_copies(cluster, "ledger", ["n3 current"])
    expect_file(cluster, "marker", {"n3": "n2"})
    tree.expect_same("the moved tree", tree.snapshot(directory_of(cluster, n3, "marker")), expected)


def test_move_compresses(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    create_volume(cluster, "ledger", n2)
    run_batch(cluster, f"seq 400000 | sed 's/.*/row &/' >/data/table; {record('marker')}", *MOUNT)
    table = (directory_of(cluster, n2, "marker") / "table").read_bytes()

    before = n3.received_bytes()
    n1.cli("volume", "move", "ledger", n3.name)
    received = n3.received_bytes() - before
    expect(f"{received} bytes are under a quarter of the file", received < len(table) / 4, True)
    moved = (directory_of(cluster, n3, "marker") / "table").read_bytes()
    expect("the moved data is complete", moved == table, True)


def test_move_sends_last_changes(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    control = cluster.scratch / "control"
    control.mkdir()
    create_volume(cluster, "ledger", n2)
    flags = [*MOUNT, "-v", f"{control}:/control:ro", ANYWHERE, "--stop-timeout", str(TIMEOUT)]
    on_stop = f"if [ $STARLING_NODE = n2 ]; then {LAST_CHANGES}; fi"
    start_service(cluster, "db", *flags, on_start=record("marker"), on_stop=on_stop)
    expect_file(cluster, "marker", {"n2": "n2"})
    source = directory_of(cluster, n2, "marker")
    tree.populate(source)

    n1.cli("volume", "move", "-d", "ledger", n3.name)
    wait_until("the task's last changes", (source / "changed").exists, TIMEOUT)
    expected = tree.snapshot(source)
    (control / "exit").touch()
    expect_file(cluster, "marker", {"n3": "n2 n3"})
    moved = tree.snapshot(directory_of(cluster, n3, "marker"))
    del moved["marker"], expected["marker"]
    tree.expect_same("the moved tree", moved, expected)


def test_move_anonymous_volume(cluster: Cluster) -> None:
    n1, _, n3 = cluster.hosts
    with cluster.cordoned(n1, n3):
        start_service(cluster, "db", image=image_name("stateful"), on_start=record("rows"))
        expect_file(cluster, "rows", {"n2": "n2"})
    [(name, volume)] = wait_until("the volume to be listed", cluster.volumes, TIMEOUT).items()
    expect("anonymous, and users", (volume["anonymous"], volume["used_by"]), (True, ["db"]))

    n1.cli("volume", "move", name, n3.name)
    expect_file(cluster, "rows", {"n3": "n2 n3"})
    n1.cli("restart", "-d", "db")
    expect_file(cluster, "rows", {"n3": "n2 n3 n3"})
    n1.cli("rm", "-v", "db")
    expect_file(cluster, "rows", {})
    expect_copies(cluster, name, [])


def test_move_takes_volumes_used_together(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    for name in ("ledger", "journal", "unrelated"):
        create_volume(cluster, name, n2)
    start_service(cluster, "db", *MOUNT, "-v", "journal:/journal", on_start=record("rows"))
    start_service(cluster, "shipper", "-v", "journal:/data", on_start=record("shipped"))
    for file in ("rows", "shipped"):
        expect_file(cluster, file, {"n2": "n2"})

    n1.cli("volume", "move", "ledger", n3.name)
    for file in ("rows", "shipped"):
        expect_file(cluster, file, {"n3": "n2 n3"})
    expect_copies(cluster, "journal", ["n3 current"])
    expect_copies(cluster, "unrelated", ["n2 current"])


def test_drain_moves_volumes(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts

    def draining() -> list[str]:
        return [node["name"] for node in n1.listed("nodes") if node.get("draining")]

    create_volume(cluster, "ledger", n2)
    create_volume(cluster, "idle", n2)
    run_batch(cluster, record("archive"), "-v", "idle:/data")
    start_service(
        cluster, "db", *MOUNT, "--constraint", "node.hostname!=n1", on_start=record("rows")
    )
    expect_file(cluster, "rows", {"n2": "n2"})

    # The drain is unfinished while no node can take the volumes.
    with cluster.cordoned(n1, n3):
        n1.cli("node", "drain", n2.name, "--move-volumes")
        eventually("the draining nodes", draining, ["n2"])
    eventually("the draining nodes", draining, [])
    expect_file(cluster, "rows", {"n3": "n2 n3"})
    expect_copies(cluster, "ledger", ["n3 current"])
    wait_until("the unused volume to leave", lambda: not n2.find("archive"), TIMEOUT)
    expect("the unused volume", run_batch(cluster, "cat /data/archive", "-v", "idle:/data"), "n2")


def test_cancelled_move_changes_nothing(cluster: Cluster) -> None:
    n1, source, target = cluster.hosts
    _start_database(cluster, write_at_stop=False)
    _start_slow_move(cluster)
    n1.cli("volume", "move", "ledger", source.name)
    target.limit_download(None)
    expect_copies(cluster, "ledger", ["n2 current"])
    wait_until("the partial copy to be deleted", lambda: not target.find("payload"), TIMEOUT)
    expect_file(cluster, "rows", {"n2": "n2"})
    expect_running(cluster, "db", source)


def test_move_resumes_after_partition(cluster: Cluster) -> None:
    """Uses TCP, where unlike in QUIC no idle timeout ends the interrupted transfer."""
    _, source, target = cluster.hosts

    def source_is_reachable() -> bool:
        copies = cluster.volumes(target)["ledger"]["copies"]
        return any(it["node"] == source.name and it["reachable"] for it in copies)

    payload = _start_database(cluster, write_at_stop=True)
    with without_udp(cluster):
        _start_slow_move(cluster)
        with partitioned(source):
            target.limit_download(None)
            eventually("the source's reachability", source_is_reachable, False, interval=0.1)
            # The task stopped for the final pass, and must not wait for the target.
            expect_file(cluster, "rows", {"n2": "n2 n2", "n3": "n2"})
        _expect_moved(cluster, payload)


def test_move_resumes_after_short_outage(cluster: Cluster) -> None:
    """The target returns before it counts as lost, and replaces the source's TCP connection."""
    target = cluster.hosts[2]
    payload = _start_database(cluster, write_at_stop=False)
    with without_udp(cluster):
        _start_slow_move(cluster)
        target.power_off()
        # Lets the source's retransmissions back off, or a reset would end the old connection first.
        time.sleep(2.5)
        target.boot()
        _expect_moved(cluster, payload)


def test_source_loses_power_in_first_copy(cluster: Cluster) -> None:
    _interrupted_move(cluster, cluster.hosts[1], write_at_stop=False)


def test_target_loses_power_in_first_copy(cluster: Cluster) -> None:
    _interrupted_move(cluster, cluster.hosts[2], write_at_stop=False)


def test_source_loses_power_in_final_copy(cluster: Cluster) -> None:
    _interrupted_move(cluster, cluster.hosts[1], write_at_stop=True)


def test_target_loses_power_in_final_copy(cluster: Cluster) -> None:
    _interrupted_move(cluster, cluster.hosts[2], write_at_stop=True)


def test_both_lose_power_after_move(cluster: Cluster) -> None:
    n1, source, target = cluster.hosts
    payload = _start_database(cluster, write_at_stop=False)
    n1.cli("volume", "move", "ledger", target.name)
    for host in (target, source):
        host.power_off()
    for host in (source, target):
        host.boot()
    _expect_moved(cluster, payload)


def _start_database(cluster: Cluster, write_at_stop: bool) -> bytes:
    """Start a service that writes a payload once, when it first starts or first stops."""
    payload = cluster.scratch / "input" / "random"
    payload.parent.mkdir(exist_ok=True)
    payload.write_bytes(os.urandom(PAYLOAD_BYTES))
    write = "cp /input/random /data/payload; sync /data/payload /data"
    if write_at_stop:
        on_start = ":"
        on_stop = f"if [ $STARLING_NODE = n2 -a ! -e /data/payload ]; then {write}; fi"
    else:
        on_start, on_stop = f"if [ ! -e /data/rows ]; then {write}; fi", ":"
    create_volume(cluster, "ledger", cluster.hosts[1])
    flags = [*MOUNT, "-v", f"{payload.parent}:/input:ro", ANYWHERE]
    start_service(cluster, "db", *flags, on_start=f"{on_start}; {record('rows')}", on_stop=on_stop)
    expect_file(cluster, "rows", {"n2": "n2"})
    return payload.read_bytes()


def _start_slow_move(cluster: Cluster) -> None:
    """Return once a part of the payload has reached the target."""
    n1, _, target = cluster.hosts
    target.limit_download(SLOW_LINK)
    received = target.received_bytes()
    n1.cli("volume", "move", "-d", "ledger", target.name)
    wait_until(
        "the payload to be in transit",
        lambda: target.received_bytes() > received + tree.MIB,
        TIMEOUT,
        interval=0.05,
    )


def _interrupted_move(cluster: Cluster, victim: Host, write_at_stop: bool) -> None:
    _, source, target = cluster.hosts
    payload = _start_database(cluster, write_at_stop)
    _start_slow_move(cluster)
    victim.power_off()

    if victim is target:
        kept = directory_of(cluster, source, "payload") / "payload"
        expect("the source's data is complete", kept.read_bytes() == payload, True)
    else:
        expect("tasks on the incomplete copy", target.processes("sleep", "1d"), [])
        target.limit_download(None)
    victim.boot()
    _expect_moved(cluster, payload)


def _expect_moved(cluster: Cluster, payload: bytes) -> None:
    _, source, target = cluster.hosts
    expect_copies(cluster, "ledger", ["n3 current"])
    wait_until("the task on the target", lambda: target.processes("sleep", "1d"), TIMEOUT)
    expect("tasks on the source", source.processes("sleep", "1d"), [])
    wait_until("the source to delete its copy", lambda: not source.find("payload"), TIMEOUT)
    moved = directory_of(cluster, target, "payload")
    expect("the moved data is complete", (moved / "payload").read_bytes() == payload, True)
    starts = (moved / "rows").read_text().split()
    expect("first and last start", (starts[0], starts[-1]), ("n2", "n3"))
    expect("order of starts", starts, sorted(starts))
