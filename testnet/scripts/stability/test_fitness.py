"""Tasks, the floating address and the cluster's roles avoid a node that has a condition."""

import pytest

from ..backups.repositories import install_rclone, s3_repository
from ..backups.steps import configure
from ..cluster import Setup, install_clients, load_busybox
from ..common import apt_install, run, wait_until
from ..common.hosts import partitioned
from ..hardware import Hardware, disk_filled
from ..kubernetes.kubectl import LISTEN, stays
from ..network.floating import ADDRESS, holders, only_holder
from ..network.lab import dropping
from ..operations import faults
from ..operations.receivers import recorder
from ..operations.steps import on, problems, wait_for_problem
from ..replication.disks import copies_hung
from ..volumes.steps import eventually
from .steps import (
    SERVICE,
    conditions,
    idle,
    placing_on,
    sleepers,
    submit,
    wait_for_condition,
    wait_until_running,
)

pytestmark = pytest.mark.breadth

PORT = 8080
SERVE = "echo served >/tmp/index.html; exec httpd -f -h /tmp"


def install():
    apt_install("busybox-static", "curl")
    faults.install()
    install_rclone()
    install_clients()


def prepare(cluster):
    load_busybox(cluster)
    cluster.first.cli("network", "address", "add", ADDRESS)


def reset(cluster):
    cluster.reset()
    eventually(
        "the conditions",
        lambda: [name for host in cluster.hosts for name in conditions(cluster.first, host)],
        [],
    )


@pytest.fixture
def cluster_setup():
    hosts = [Hardware()] * 3
    return Setup(
        flags=(LISTEN,),
        hosts=hosts,
        default_delays=True,
        install=install,
        prepare=prepare,
        reset=reset,
    )


@pytest.fixture
def holder(cluster):
    return only_holder(cluster.hosts)


@pytest.fixture
def other(cluster, holder):
    return next(host for host in cluster.hosts if host is not holder)


def expect_address_to_leave(cluster, holder):
    def has_left():
        found = holders(cluster.hosts)
        return len(found) == 1 and holder not in found

    wait_until(f"the address to leave {holder.name}", has_left)


def wait_until_served():
    get = ["curl", "-fsSm1", "--noproxy", "*", f"http://{ADDRESS}:{PORT}"]
    wait_until("the address to serve", lambda: run(*get).stdout == "served\n")


def start_web(host):
    """The volume keeps the service on its host."""
    publish = f"--publish=published={PORT},target=80,mode=ingress"
    submit(host, "web", SERVE, SERVICE, *on(host), publish, "--volume=site:/data")
    wait_until_served()


def expect_last_choice(cluster, unfit, client):
    submit(client, "spread", idle(1009), "--replicas=3")
    eventually("running replicas", lambda: len(client.running_on("spread")), 3)
    assert unfit.name not in client.running_on("spread")
    submit(client, "pinned", idle(1008), *on(unfit))
    wait_until_running(cluster, "pinned", unfit)


@pytest.mark.destroys_cluster
def test_node_that_no_peer_hears_returns_the_address(cluster, holder, other):
    """Its probes get no answer, so it takes the address until it has lost its peers."""
    start_web(holder)
    with partitioned(other, inbound=False):
        wait_until("a second holder", lambda: holders([other]))
        eventually("the holders", lambda: holders(cluster.hosts), [holder])
        stays("the holders", lambda: holders(cluster.hosts), [holder], 12)
        wait_until_served()


def test_address_leaves_a_holder_that_is_cut_off(cluster, holder, other):
    """The holder still answers ARP and reaches the client."""
    start_web(other)
    with dropping(f"oifname {holder.name} meta protocol {{ ip, ip6 }}"):
        expect_address_to_leave(cluster, holder)
        wait_until_served()
        successor = only_holder(cluster.hosts)
        stays("the holders", lambda: holders(cluster.hosts), [successor], 3)


def test_full_disk_refuses_tasks_and_holds_updates(cluster, holder, other):
    submit(other, "db", idle(1001), SERVICE, *on(holder), "--volume=data:/data")
    original = wait_until("the service", lambda: sleepers(cluster, 1001))
    with disk_filled(holder, free=12 << 20):
        wait_for_condition(other, holder, "disk-full")
        listed = {node["name"]: node["details"]["conditions"] for node in other.items("node", "ls")}
        assert listed == {name: [] for name in cluster.names} | {holder.name: ["disk-full"]}
        status = cluster.kubectl(other).get(f"node/{holder.name}")["status"]
        assert {"type": "DiskPressure", "status": "True"} in status["conditions"]
        other.cli("update", "-d", "db", "-e", "VERSION=2")
        submit(other, "new", idle(1002), *on(holder))
        expect_address_to_leave(cluster, holder)
        stays("the service", lambda: sleepers(cluster, 1001), original, 4)
        assert sleepers(cluster, 1002) == {}
    wait_until_running(cluster, "new", holder)
    eventually(
        "the update", lambda: other.cli("exec", "db", "sh", "-c", "echo $VERSION").stdout, "2\n"
    )


def test_closed_port(cluster, holder, other):
    with faults.taken_port(cluster, holder):
        wait_for_condition(other, holder, "port-closed")
        expect_address_to_leave(cluster, holder)


def test_broken_tunnel(cluster, holder, other):
    start_web(other)
    with faults.blocked_tunnel(holder):
        wait_for_condition(other, holder, "tunnel-down")
        expect_address_to_leave(cluster, holder)
        wait_until_served()
        assert conditions(other, other) == []
        expect_last_choice(cluster, holder, other)


def start_stateless_and_stateful(cluster, host):
    with placing_on(cluster, host):
        submit(host, "web", idle(1001), SERVICE)
        submit(host, "db", idle(1002), SERVICE, "--volume=data:/data")
        for job in ("web", "db"):
            wait_until_running(cluster, job, host)


def expect_evacuated(cluster, holder, other):
    wait_until("the replacement", lambda: set(other.running_on("web")) - {holder.name})
    expect_address_to_leave(cluster, holder)
    assert set(other.running_on("db")) <= {holder.name}


def test_hung_disk(cluster, holder, other):
    start_stateless_and_stateful(cluster, holder)
    with copies_hung(cluster, holder):
        wait_for_condition(other, holder, "disk-hung")
        expect_evacuated(cluster, holder, other)
        wait_for_problem(other, "disk_hung", holder.name)
    eventually("hosts that run the service", lambda: len(sleepers(cluster, 1001)), 1)


def test_read_only_disk(cluster, holder, other):
    start_stateless_and_stateful(cluster, holder)
    assert holder.mounted_disk()
    # ext4 does the same after an error. Open files prevent a plain `remount,ro`.
    run(*holder.prefix, "mount", "-o", "remount,abort", holder.disk)
    expect_evacuated(cluster, holder, other)
    # The agent exits if it has to write to its journal.
    causes = {("disk_read_only", holder.name), ("node_lost", holder.name)}
    wait_until("a report", lambda: causes & {(it["code"], it["subject"]) for it in problems(other)})
    holder.power_off()


@pytest.mark.destroys_cluster
def test_alerts_and_backups_avoid_a_wrong_clock(cluster):
    # Among fit nodes, the lowest id has both roles.
    unfit, other, _ = sorted(cluster.hosts, key=lambda host: host.read("status")["node"])

    def sender():
        return other.listed("alerts")[0].get("sender")

    with recorder() as server, s3_repository(cluster.scratch) as repository:
        other.cli("alert", "add", server.origin)
        eventually("the sender", sender, unfit.name)
        with faults.skewed_clock(cluster, unfit):
            wait_for_condition(other, unfit, "clock-skew")
            wait_until("another sender", lambda: sender() not in (None, unfit.name))
            configure(other, repository, schedule="*/5 * * * * *")
            coordinator = wait_until(
                "a backup", lambda: other.read("backups/status").get("running"), interval=0.2
            )
            assert coordinator == other.name
