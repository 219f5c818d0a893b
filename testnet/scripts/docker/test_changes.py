"""Changes of existing containers: networks, links and limits."""

from functools import partial

from ..cluster import Cluster
from ..common import expect
from ..volumes.steps import eventually
from .client import Client
from .steps import BUSYBOX, clients, daemon, fetch, web_server


def page(client: Client, container: str, host: str) -> str:
    """Return the page that a container gets from a host, or an empty string."""
    command = ["timeout", "2", "wget", "-qO-", f"http://{host}/"]
    return client.cli("exec", container, *command, check=False).stdout.strip()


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


def test_update(cluster: Cluster) -> None:
    client = clients(cluster)[2]
    client.cli("run", "-d", "--name", "small", "-m", "64m", BUSYBOX, *daemon("echo x >>/starts"))
    client.cli("update", "-m", "96m", "--restart", "always", "small")
    expect("an invalid limit", client.exit_code("update", "--cpuset-cpus", "x", "small"), 1)
    client.cli("restart", "small")
    limit = "cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes"
    expect("the limit", client.output("exec", "small", "sh", "-c", limit), str(96 << 20))
    client.cli("kill", "--signal", "TERM", "small")
    eventually("starts", lambda: client.output("exec", "small", "cat", "/starts").count("x"), 3)
