"""The files of containers: `cp`, `diff`, `commit` and `--volumes-from`."""

import json
from functools import partial

import pytest

from ..cluster import Cluster
from ..common import expect
from ..volumes.steps import eventually
from .steps import BUSYBOX, clients, daemon, state

pytestmark = pytest.mark.breadth


def test_copy_without_running(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    tree = cluster.write("input", {"a": "in the layer\n", "b": "in the volume\n"})
    script = "cat /tmp/a /data/b; echo run >>/result; exit 3"
    first.cli("create", "--name", "idle", "-v", "/data", BUSYBOX, "sh", "-c", script)
    first.cli("cp", tree / "a", "idle:/tmp")
    first.cli("cp", tree / "b", "idle:/data")
    expect("state after copying", state(first, "idle"), ("created", 0))
    result = first.cli("start", "-a", "idle", check=False)
    output = "in the layer\nin the volume\n"
    expect("the run", (result.stdout, result.returncode), (output, 3))

    for client in (second, third):
        eventually("the end", partial(state, client, "idle"), ("exited", 3))
    second.cli("cp", "idle:/result", tree / "result")
    expect("the program ran once", (tree / "result").read_text(), "run\n")
    expect("a missing file", second.exit_code("cp", "idle:/nosuch", tree), 1)
    expect("state after copying", state(second, "idle"), ("exited", 3))
    expect("logs", second.cli("logs", "idle").stdout, output)
    expect("exit code of the next run", second.exit_code("start", "-a", "idle"), 3)
    second.cli("cp", "idle:/result", tree / "result")
    expect("the layer was kept", (tree / "result").read_text(), "run\nrun\n")


def test_copy_waits_for_the_layer(cluster: Cluster) -> None:
    client, copy = clients(cluster)[0], cluster.scratch / "kept"
    client.cli("run", "--name", "away", BUSYBOX, "sh", "-c", "echo kept >/file")
    node = client.inspect("container", "away")["Starling"]["Node"]
    cluster.hosts[0].cli("node", "cordon", node)
    expect("copy from a cordoned node", client.exit_code("cp", "away:/file", copy), 1)
    cluster.hosts[0].cli("node", "uncordon", node)
    client.cli("cp", "away:/file", copy)
    expect("the file", copy.read_text(), "kept\n")


def test_copy_after_a_native_update(cluster: Cluster) -> None:
    client, host, copy = clients(cluster)[0], cluster.hosts[0], cluster.scratch / "updated"
    client.cli("run", "-d", "--name", "both", "--restart", "always", BUSYBOX, *daemon())
    host.cli("update", "-e", "A=1", "both")
    write = partial(client.output, "exec", "both", "sh", "-c", "echo $A | tee /file")
    eventually("the update", write, "1")
    client.cli("stop", "both")
    for _ in range(2):
        client.cli("cp", "both:/file", copy)
        expect("the file", copy.read_text(), "1\n")
    host.cli("start", "both")
    eventually("the layer", partial(client.output, "exec", "both", "cat", "/file"), "1")


def test_copy_from_an_image(cluster: Cluster) -> None:
    client, copy = clients(cluster)[1], cluster.scratch / "passwd"
    name = client.output("create", BUSYBOX, "no-such-program")
    client.cli("cp", f"{name}:/etc/passwd", copy)
    expect("the file", copy.read_text().startswith("root:"), True)
    expect("changes", client.output("diff", name), "")
    client.cli("rm", name)
    eventually("jobs", partial(cluster.hosts[1].items, "jobs", "-a"), [])


def test_inline_compose_config(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    service = {"image": BUSYBOX, "command": ["cat", "/greeting"], "configs": ["greeting"]}
    project = {"services": {"show": service}, "configs": {"greeting": {"content": "hello"}}}
    directory = cluster.write("inline", {"compose.yaml": json.dumps(project)})
    client.cli("compose", "up", "--exit-code-from", "show", cwd=directory)
    expect("output", client.output("logs", "inline-show-1"), "hello")
    client.cli("compose", "down", cwd=directory)


def test_diff_and_commit(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    base = "mkdir -p /old/deep /again; touch /old/deep/a /again/b /again/c"
    first.cli("run", "--name", "base", "-e", "A=1", BUSYBOX, "sh", "-ec", base)
    first.cli("commit", "base", "base:1")
    script = """
        rm -r /old /again; mkdir /again; touch /again/c; echo x >>/etc/passwd
        echo new >/new; chown 12:34 /new; chmod 4750 /new; ln /new /same; touch /data/unseen /done
    """
    first.cli("run", "-d", "--name", "next", "-v", "/data", "base:1", *daemon(script.strip()))
    changes = ["C /again", "D /again/b", "C /again/c", "A /done", "C /etc", "C /etc/passwd"]
    changes += ["A /new", "D /old", "A /same"]
    eventually("changes", lambda: second.output("diff", "next").splitlines(), changes)
    second.cli("commit", "-c", "ENV B=2", "-c", "WORKDIR /again", "next", "next:1")
    eventually("the container goes on", partial(state, second, "next"), ("running", 0))
    expect("a bad change", second.exit_code("commit", "-c", "RUN x", "next"), 1)

    probe = "echo $A $B; ls . /data; stat -c '%u:%g %a %h' /new; cat /same; ls /old || echo gone"
    seen = third.output("run", "--rm", "next:1", "sh", "-c", probe).split()
    expected = ["1", "2", ".:", "c", "/data:", "12:34", "4750", "2", "new", "gone"]
    expect("the new image", seen, expected)
    expect(
        "its parent",
        third.inspect("image", "next:1")["Parent"],
        third.inspect("image", "base:1")["Id"],
    )


def test_volumes_from(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    client.cli("run", "--name", "owner", "-v", "shared:/data", BUSYBOX, "touch", "/data/a")
    borrow = ["run", "--rm", "--volumes-from"]
    expect("files", client.output(*borrow, "owner", BUSYBOX, "ls", "/data"), "a")
    expect("read-only", client.exit_code(*borrow, "owner:ro", BUSYBOX, "rm", "/data/a"), 1)
    client.cli("create", "--name", "private", "-v", "/data", BUSYBOX)
    expect("an anonymous volume", client.exit_code(*borrow, "private", BUSYBOX, "true"), 125)
