"""Networks: their commands, and what containers of different networks cannot do."""

from ..cluster import Cluster
from ..common import expect, run, wait_until
from ..common.hosts import GATEWAY
from ..volumes.steps import RUN, TIMEOUT, eventually, expect_error
from .lab import OUTSIDE_ADDRESS, OUTSIDE_NAME, background
from .steps import (
    CHECKED,
    CURL,
    IDLE,
    client_on,
    on,
    only_task,
    ready_tasks,
    service_view,
    start_service,
    tasks_of,
)
from .toolbox import TOOLBOX

ROUTER = "169.254.1.1"


def test_network_commands(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    n1.cli("network", "create", "spare", "--label", "tier=back")
    expect_error(n1, "name_taken", "network", "create", "spare")
    expect_error(n1, "name_taken", "network", "create", "host")
    expect_error(n1, "in_use", "network", "rm", "default")
    unknown = n1.cli(*RUN, "-d", "--network", "missing", TOOLBOX, check=False)
    expect("a job in an unknown network is refused", unknown.returncode != 0, True)
    start_service(cluster, "member", *on(n2), "--network", "spare", command=IDLE)
    ready_tasks(cluster, "member")
    assert service_view(cluster, "member", n2) in n2.items("network", "services")
    view = n2.json("network", "inspect", "spare")
    expect("labels and jobs", (view["labels"], view["jobs"]), ({"tier": "back"}, ["member"]))
    expect("listed", "spare" in [it["name"] for it in n2.items("network", "ls")], True)
    expect_error(n2, "in_use", "network", "rm", "spare")
    n2.cli("rm", "member")
    n2.cli("network", "rm", "spare")
    expect("listed", "spare" in [it["name"] for it in n2.items("network", "ls")], False)


def test_separate_networks(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    n1.cli("network", "create", "back")
    start_service(
        cluster, "vault", *on(n1), *CHECKED, "--network", "back", "--network-alias", "safe"
    )
    start_service(
        cluster, "both", *on(n2), "--network", "back", "--network", "default", command=IDLE
    )
    vault, both = only_task(cluster, "vault"), only_task(cluster, "both")
    expect("job behind the alias", both.get("safe")["job"], "vault")
    expect("job of the other network", both.get("web")["job"], "web")

    virtual, bridge = service_view(cluster, "vault")["address"], vault.bridge_address()
    expect("the host reaches it", run(*n1.prefix, *CURL, bridge, check=False).returncode, 0)
    for client in (client_on(cluster, n1), client_on(cluster, n2)):
        expect("its names", client.dig("vault", "safe", "tasks.vault", "vault.1"), [])
        client.expect_blocked(f"{vault.address}:80", f"{virtual}:80")
    client_on(cluster, n1).expect_blocked(f"{bridge}:80")
    vault.expect_blocked(*(f"{it.address}:80" for it in tasks_of(cluster, "web").values()))


def test_forged_source(cluster: Cluster) -> None:
    """A container with every network capability sends datagrams under other addresses."""
    n1 = cluster.first
    n1.cli("network", "create", "guarded")
    listen = ["socat", "-u", "UDP4-RECV:9", "STDOUT"]
    bound = ["--ready-cmd", "ss -Hlun | grep -q :9", "--ready-interval", "200ms"]
    start_service(cluster, "sink", "--global", "--network", "guarded", *bound, command=listen)
    start_service(
        cluster, "forger", *on(n1), "--cap-add", "NET_ADMIN", "--cap-add", "NET_RAW", command=IDLE
    )
    sinks, forger = ready_tasks(cluster, "sink", 3), only_task(cluster, "forger")
    near, far, trusted = (sinks[host.name] for host in cluster.hosts)
    status = n1.json("network", "status")
    gateway = forger.sh("ip route show default").split()[2]
    own, virtual = forger.bridge_address(), service_view(cluster, "sink")["address"]
    sources = [forger.address, own, trusted.address, status["name_server"], gateway]
    targets = [near.address, far.address, virtual, near.bridge_address()]
    send = f"""for source in {" ".join(sources)}; do for target in {" ".join(targets)}; do
        echo "$step $source $target" | socat -u - UDP4-SENDTO:$target:9,bind=$source,transparent
    done; done"""
    forger.sh(f"""
        step=direct; {send}
        step=router; ip route add {targets[-1]} via {ROUTER} dev eth0; {send}
        step=bridge; ip route replace {status["subnet"]} via {gateway} dev eth1
        ip route replace {targets[-1]} via {gateway} dev eth1; {send}
    """)
    for sink in sinks.values():
        trusted.sh(f"echo honest | socat -u - UDP4-SENDTO:{sink.address}:9")
        eventually(f"the datagrams at {sink.name}", sink.log, ["honest"])


def test_internal_network(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    n1.cli("network", "create", "--internal", "closed")
    start_service(cluster, "inner", *on(n1), *CHECKED, "--network", "closed")
    start_service(cluster, "edge", *on(n2), *CHECKED, "--network", "closed", "--network", "default")
    inner, edge = only_task(cluster, "inner"), only_task(cluster, "edge")
    expect("job", inner.get("edge")["job"], "edge")
    expect("job", edge.get("inner")["job"], "inner")
    expect("an outside name", edge.dig(OUTSIDE_NAME), [OUTSIDE_ADDRESS])
    expect("that name on the internal network", inner.dns_status(OUTSIDE_NAME), "SERVFAIL")
    outside = f"{GATEWAY}:8000"
    with background("busybox", "httpd", "-f", "-p", outside, "-h", "/etc"):
        wait_until("the outside server", lambda: run(*CURL, f"{outside}/passwd"), TIMEOUT)
        edge.run(*CURL, f"{outside}/passwd")
        inner.expect_blocked(outside)
