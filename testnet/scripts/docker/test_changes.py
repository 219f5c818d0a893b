"""Changes of existing containers: networks, links and limits."""

from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect
from ..volumes.steps import eventually
from .steps import BUSYBOX, cgroup_value, clients, daemon, fetch, page, state, web_server

pytestmark = pytest.mark.breadth


def test_connect_while_running(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    first.cli("network", "create", "back")
    first.cli("run", "-d", "--name", "web", "-p", "8091:80", BUSYBOX, *web_server("hello"))
    pinned = ["--network", "back", "-p", "8092:80"]
    eventually("the network", lambda: second.inspect("network", "back")["Driver"], "bridge")
    second.cli("run", "-d", "--name", "user", *pinned, BUSYBOX, *daemon())
    address = first.inspect("container", "web")["NetworkSettings"]["IPAddress"]
    expect("before connecting", page(second, "user", address), "")

    first.cli("network", "connect", "--alias", "site", "back", "web")
    eventually("by its alias", partial(page, second, "user", "site"), "hello")
    expect("connecting again", first.exit_code("network", "connect", "back", "web"), 1)
    first.cli("restart", "web")
    eventually("after a restart", partial(page, second, "user", "site"), "hello")

    address = first.inspect("container", "web")["NetworkSettings"]["IPAddress"]
    first.cli("network", "disconnect", "back", "web")
    eventually("after disconnecting", partial(page, second, "user", address), "")
    published = partial(fetch, cluster.hosts[0].address, 8091)
    expect("the published port", published(), "hello")
    first.cli("network", "disconnect", "bridge", "web")
    probe = ["timeout", "2", "wget", "-qO-", f"http://{cluster.hosts[1].address}:8093/"]
    second.cli("run", "-d", "-p", "8093:80", BUSYBOX, *web_server("outside"))
    eventually("without any network", lambda: first.exit_code("exec", "web", *probe) != 0, True)
    first.cli("network", "connect", "bridge", "web")
    eventually("outside again", partial(first.output, "exec", "web", *probe), "outside")
    eventually("the published port again", published, "hello")


def test_links(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    client.cli(
        "run", "-d", "--name", "db", "-e", "A=1", "--expose", "80", BUSYBOX, *web_server("db")
    )
    client.cli("run", "-d", "--name", "app", "--link", "db:store", BUSYBOX, *daemon())
    client.cli("run", "-d", "--name", "other", BUSYBOX, *daemon())
    eventually("by the link", partial(page, client, "app", "store"), "db")
    expect("from another container", page(client, "other", "store"), "")
    seen = client.output("exec", "app", "sh", "-c", "echo $STORE_ENV_A $STORE_PORT")
    expect("variables", seen, "1 tcp://store:80")
    client.cli("rm", "--link", "app/store")
    eventually("without the link", partial(page, client, "app", "store"), "")
    isolated = client.cli("run", "--rm", "--network", "none", "--link", "db", BUSYBOX, "true")
    expect("a warning without a network", "WARNING" in isolated.stderr, True)
    expect("a missing target", client.exit_code("run", "--link", "nosuch", BUSYBOX), 125)


def test_update_limits(cluster: Cluster) -> None:
    first, _, third = clients(cluster)
    # The published port keeps it away from the node that gets the update.
    options = ["--name", "small", "-p80", "-m", "64m"]
    first.cli("run", "-d", *options, BUSYBOX, *daemon("echo started"))
    eventually("the container", partial(state, third, "small"), ("running", 0))

    def limits() -> list[int]:
        return [cgroup_value(third, "small", name) for name in ("memory", "quota", "pids")]

    third.cli("update", "-m", "96m", "--cpus", "0.5", "--pids-limit", "50", "small")
    eventually("the raised memory and new limits", limits, [96 << 20, 50_000, 50])
    third.cli("update", "-m", "48m", "small")
    eventually("the lowered memory", limits, [48 << 20, 50_000, 50])
    expect("an invalid limit", third.exit_code("update", "--cpuset-cpus", "x", "small"), 1)
    expect("starts", third.output("logs", "small"), "started")
    third.cli("restart", "small")
    expect("the limits after a restart", limits(), [48 << 20, 50_000, 50])


def test_update_restart_policy(cluster: Cluster) -> None:
    client = clients(cluster)[2]
    script = "echo started; until rm /exit 2>/dev/null; do sleep 0.1; done; exit 3"
    for name, old, new in (("again", "no", "always"), ("once", "always", "no")):
        client.cli("run", "-d", "--name", name, "--restart", old, BUSYBOX, "sh", "-c", script)
        client.cli("update", "--restart", new, "-m", "96m", name)
        eventually("the update", partial(cgroup_value, client, name, "memory"), 96 << 20)
        client.cli("exec", "-d", name, "touch", "/exit")
    eventually("with a policy", partial(client.output, "logs", "again"), "started\nstarted")
    eventually("its limit", partial(cgroup_value, client, "again", "memory"), 96 << 20)
    eventually("without a policy", partial(state, client, "once"), ("exited", 3))
    expect("its starts", client.output("logs", "once"), "started")
