"""Container commands. A container that one peer created is used through the other two."""

import hashlib
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect, run
from ..volumes.steps import eventually
from .client import COLUMNS, ROWS, Client
from .steps import BUSYBOX, clients, daemon, fetch, state, web_server


def test_run_returns_output_and_exit_code(cluster: Cluster) -> None:
    for code, client in enumerate(clients(cluster)):
        script = f"echo out; echo err >&2; exit {code}"
        result = client.cli("run", "--rm", BUSYBOX, "sh", "-c", script, check=False)
        expect(
            "result", (result.stdout, result.stderr, result.returncode), ("out\n", "err\n", code)
        )
        expect("containers after --rm", client.rows("ps", "-a"), [])
    client = clients(cluster)[0]
    expect("missing command", client.exit_code("run", "--rm", BUSYBOX, "nosuch"), 127)
    expect("not executable", client.exit_code("run", "--rm", BUSYBOX, "/etc/passwd"), 126)
    expect("missing image", client.exit_code("run", "--rm", "--pull=never", "nosuch"), 125)
    eventually("containers after failed starts", partial(client.rows, "ps", "-a"), [])


@pytest.mark.breadth
def test_run_reads_a_pipe(cluster: Cluster) -> None:
    text = os.urandom(1 << 19).hex()
    digest = hashlib.sha256(text.encode()).hexdigest()
    first, second, _ = clients(cluster)
    run_piped = ["run", "--rm", "-i", BUSYBOX]
    expect("digest", first.output(*run_piped, "sha256sum", stdin=text).split()[0], digest)
    expect("echoed bytes are equal", second.output(*run_piped, "cat", stdin=text) == text, True)
    expect("bytes of an empty pipe", first.output(*run_piped, "wc", "-c"), "0")


@pytest.mark.breadth
def test_run_on_a_terminal(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    with first.session("run", "-it", "--name", "shell", BUSYBOX, "sh") as session:
        session.read_until("# ")
        session.type("stty size; kept=$((6 * 7))\n")
        session.read_until(f"{ROWS} {COLUMNS}\r\n")
        session.type("\x10\x11")
        session.exit_code()
    expect("state after detaching", state(first, "shell"), ("running", 0))
    with second.session("attach", "shell") as session:
        session.type("exit $kept\n")
        expect("exit code", session.exit_code(), 42)

    script = "trap 'exit 9' INT; echo ready; sleep 1d & wait"
    with second.session("run", "--rm", BUSYBOX, "sh", "-c", script) as session:
        session.read_until("ready")
        session.type("\x03")
        expect("exit code after Ctrl-C", session.exit_code(), 9)


@pytest.mark.breadth
def test_run_applies_options(cluster: Cluster) -> None:
    options = ["-e", "A=b c", "-w", "/etc", "-u", "1000:50", "--hostname", "box", "--read-only"]
    options += ["--tmpfs", "/scratch", "--ulimit", "nofile=99", "--add-host", "far:192.0.2.77"]
    options += ["-m", "64m", "--entrypoint", "sh"]
    script = """
        echo $A; pwd; id -u; id -g; hostname; ulimit -n; awk '/far/ {print $1}' /etc/hosts
        touch /tmp/file 2>/dev/null || echo read-only; stat -fc %T /scratch
        cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes
    """
    seen = clients(cluster)[2].output("run", "--rm", *options, BUSYBOX, "-ec", script).splitlines()
    expected = ["b c", "/etc", "1000", "50", "box", "99", "192.0.2.77", "read-only", "tmpfs"]
    expect("the container's view", seen, [*expected, str(64 << 20)])


def test_lifecycle(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    command = daemon("echo started")
    identifier = first.output("create", "--name", "one", "--label", "tier=db", BUSYBOX, *command)
    for client in clients(cluster):
        eventually("the created container", partial(state, client, "one"), ("created", 0))
    expect("running containers", first.rows("ps"), [])
    expect("a taken name", third.exit_code("run", "--name", "one", BUSYBOX, "true"), 125)

    second.cli("start", identifier[:12])
    for client in clients(cluster):
        listed = partial(client.column, "ID", "ps", "--no-trunc", "--filter", "label=tier=db")
        eventually("the running container", listed, [identifier])
    expect("another label", first.rows("ps", "--filter", "label=tier=web"), [])
    expect("removing it while it runs", third.exit_code("rm", "one"), 1)
    eventually("the log", partial(third.output, "logs", "one"), "started")

    third.cli("stop", "one")
    expect("state after stop", state(third, "one"), ("exited", 0))
    third.cli("rename", "one", "two")
    third.cli("start", "two")
    eventually("the log of both runs", partial(first.output, "logs", "two"), "started\nstarted")
    eventually("the second run", partial(state, second, "two"), ("running", 0))
    expect("id after a restart", first.inspect("container", "two")["Id"], identifier)

    first.cli("kill", "two")
    expect("wait", second.output("wait", "two"), "137")
    second.cli("rm", "two")
    expect("inspecting it after rm", second.exit_code("inspect", identifier), 1)


@pytest.mark.breadth
def test_restart_policies(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    failing = [BUSYBOX, "sh", "-c", "echo run; sleep 0.3; exit 3"]
    first.cli("run", "-d", "--name", "twice", "--restart", "on-failure:1", *failing)
    first.cli("run", "-d", "--name", "always", "--restart", "always", *failing)
    expect("wait returns at an exit", first.output("wait", "always"), "3")
    eventually("the last retry", partial(state, second, "twice"), ("exited", 3))
    eventually("runs", partial(second.output, "logs", "twice"), "run\nrun")
    second.cli("stop", "always")
    expect("state after stop", state(second, "always")[0], "exited")


@pytest.mark.breadth
def test_logs_and_exec(cluster: Cluster) -> None:
    command = daemon("seq 3; echo err >&2; until [ -e /go ]; do sleep 0.1; done; echo late")
    clients(cluster)[0].cli("run", "-d", "--name", "talker", BUSYBOX, *command)
    for client in clients(cluster):

        def log(client: Client = client) -> tuple[str, str]:
            result = client.cli("logs", "talker")
            return result.stdout, result.stderr

        eventually("the log", log, ("1\n2\n3\n", "err\n"))
        script = "cat; echo $A $PWD $(id -u) >&2; exit 5"
        options = ["-i", "-e", "A=b", "-w", "/tmp", "-u", "app"]
        result = client.cli("exec", *options, "talker", "sh", "-c", script, stdin="in", check=False)
        expect(
            "exec", (result.stdout, result.stderr, result.returncode), ("in", "b /tmp 1000\n", 5)
        )

    _, second, third = clients(cluster)
    expect("a missing command", second.exit_code("exec", "talker", "nosuch") in (126, 127), True)
    with second.session("logs", "-f", "talker") as follower:
        follower.read_until("3\r\n")
        with third.session("exec", "-it", "talker", "sh") as shell:
            shell.read_until("# ")
            shell.type("stty size; touch /go; exit 4\n")
            shell.read_until(f"{ROWS} {COLUMNS}\r\n")
            expect("exit code", shell.exit_code(), 4)
        follower.read_until("late")
        third.cli("stop", "talker")
        expect("exit code of logs -f", follower.exit_code(), 0)
    stamp, text = third.output("logs", "--tail", "1", "--timestamps", "talker").split()
    expect("the last line", (stamp[:2], stamp[-1], text), ("20", "Z", "late"))


@pytest.mark.breadth
def test_copy_files(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    tree = cluster.write("tree", {"a": "one", "deep/b": os.urandom(1 << 20).hex()})
    (tree / "a").chmod(0o751)
    (tree / "link").symlink_to("deep/b")
    first.cli("run", "-d", "--name", "files", BUSYBOX, *daemon())
    eventually("the container", partial(state, second, "files"), ("running", 0))
    second.cli("cp", tree, "files:/tmp")
    expect(
        "mode and owner", first.output("exec", "files", "stat", "-c%a %u", "/tmp/tree/a"), "751 0"
    )
    copy = cluster.scratch / "tree-copy"
    third.cli("cp", "files:/tmp/tree", copy)
    run("diff", "-r", "--no-dereference", tree, copy)
    expect("a missing file", third.exit_code("cp", "files:/nosuch", copy), 1)


@pytest.mark.breadth
def test_stats_and_top(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    command = daemon("head -c 20000000 /dev/zero >/dev/shm/file; yes >/dev/null & :")
    first.cli("run", "-d", "--name", "busy", "-m", "100m", "--cpus", "0.2", BUSYBOX, *command)
    eventually("yes in `top`", lambda: "yes" in second.output("top", "busy").split(), True)
    eventually("three processes", lambda: len(second.output("top", "busy").splitlines()), 4)
    [row] = third.rows("stats", "--no-stream")
    expect("name and processes", (row["Name"], row["PIDs"]), ("busy", "3"))
    expect(f"CPU use of {row}", 1 < float(row["CPUPerc"].rstrip("%")) < 40, True)
    expect(f"memory use of {row}", 19 < float(row["MemPerc"].rstrip("%")) < 40, True)


@pytest.mark.breadth
def test_events(cluster: Cluster) -> None:
    first, _, third = clients(cluster)
    filters = ["--filter", "type=container", "--filter", "label=watched"]
    with third.session(
        "events", "--since", f"{time.time():.3f}", "--format=json", *filters
    ) as feed:
        first.cli("run", "--rm", BUSYBOX, "true")
        first.cli("run", "--name", "brief", "-l", "watched", BUSYBOX, "false", check=False)
        seen = [json.loads(feed.read_until("\n"))]
        while seen[-1]["Action"] != "die":
            seen.append(json.loads(feed.read_until("\n")))
        first.cli("rm", "brief")
        seen.append(json.loads(feed.read_until("\n")))
    seen = [it for it in seen if it["Action"] != "attach"]
    expect("actions", [it["Action"] for it in seen], ["create", "start", "die", "destroy"])
    expect("names", {it["Actor"]["Attributes"]["name"] for it in seen}, {"brief"})
    expect("exit code", seen[2]["Actor"]["Attributes"]["exitCode"], "1")


def test_prune_spares_other_nodes(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    first.cli("network", "create", "quiet")
    first.cli("create", "--name", "idle", "--network", "quiet", BUSYBOX, "true")
    first.cli("volume", "create", "spare")
    containers = partial(second.column, "Names", "ps", "-a")
    volumes = partial(second.column, "Name", "volume", "ls")
    eventually("both on another peer", lambda: containers() + volumes(), ["idle", "spare"])
    for client, left in ((second, ["idle", "spare"]), (first, [])):
        client.cli("system", "prune", "-f")
        client.cli("volume", "prune", "-af")
        eventually("what is left", lambda: containers() + volumes(), left)
        expect("the network", "quiet" in client.column("Name", "network", "ls"), bool(left))


def test_networks_ports_and_volumes(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    first.cli("network", "create", "inner")
    first.cli("volume", "create", "kept")
    options = ["--network", "inner", "--network-alias", "www", "-p", "8081:80", "-v", "kept:/data"]
    first.cli("run", "-d", "--name", "site", *options, BUSYBOX, *web_server("hello"))
    eventually("the published port", partial(fetch, cluster.hosts[0].address, 8081), "hello")
    script = "timeout 5 wget -qO- site; timeout 5 wget -qO- www"
    member = ["run", "--rm", "--network", "inner", BUSYBOX, "sh", "-ec", script]
    eventually("both names", partial(second.output, *member), "hello\nhello")
    [usage] = third.rows("stats", "--no-stream", "site")
    expect(f"traffic in {usage}", "0B" in usage["NetIO"].split(), False)
    outsider = ["run", "--rm", BUSYBOX, "sh", "-c", "timeout 2 wget -qO- site || exit 1"]
    expect("a container of another network", second.exit_code(*outsider), 1)

    third.cli("exec", "site", "sh", "-c", "echo data >/data/file")
    expect("removing a used volume", third.exit_code("volume", "rm", "kept"), 1)
    expect("removing a used network", third.exit_code("network", "rm", "inner"), 1)
    third.cli("rm", "-f", "site")
    reader = ["run", "--rm", "-v", "kept:/data", BUSYBOX, "cat", "/data/file"]
    expect("the volume's content", third.output(*reader), "data")
    third.cli("volume", "rm", "kept")
    third.cli("network", "rm", "inner")


@pytest.mark.breadth
def test_native_jobs_are_containers(cluster: Cluster) -> None:
    command = daemon("echo $STARLING_NODE")
    cluster.hosts[0].cli("run", "-d", "--name", "native", "--global", BUSYBOX, *command)
    client = clients(cluster)[1]

    def logs() -> list[str]:
        return sorted(client.output("logs", it) for it in client.column("ID", "ps"))

    eventually("the log of each task", logs, [host.name for host in cluster.hosts])


def test_containers_outlive_the_agent(cluster: Cluster) -> None:
    host, client = cluster.hosts[0], clients(cluster)[0]
    client.cli("run", "-d", "--name", "steady", BUSYBOX, *daemon("echo started"))
    client.cli("create", "--name", "later", BUSYBOX, "echo", "late")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.cli, "wait", "steady", check=False)
        # The client prints nothing when it has connected.
        time.sleep(1)
        host.cli("down")
        expect("the exit code that `wait` prints", waiting.result().stdout, "")
        expect("whether `wait` fails", waiting.result().returncode != 0, True)
    host.up()
    eventually("the running container", partial(state, client, "steady"), ("running", 0))
    eventually("its log", partial(client.output, "logs", "steady"), "started")
    expect("the created container", client.output("start", "-a", "later"), "late")
