"""Relative bind mounts and volumes. Each host has its own disk, so a file must really travel."""

import json
import os

import pytest

from ..cluster import Cluster
from ..common import expect
from .steps import CLIENTS, eventually, home_project, names_of, new_project, remote_project, service


def test_read_only_paths_are_shipped(cluster: Cluster) -> None:
    project = new_project(cluster, "shipped")
    project.write({"site/sub dir/page": "page", "site/tool": "#!/bin/sh\necho tool", "one": "one"})
    (project.files / "site/tool").chmod(0o755)
    (project.files / "site/link").symlink_to("sub dir/page")
    (project.files / "alias").symlink_to("one")
    volumes = ["./site:/site:ro", "./one:/etc/one:ro", "./alias:/alias:ro"]
    project.define({"a": service(on=cluster.hosts[2], volumes=volumes, user="app")})
    (plan,) = project.reports("plan", "compose.yaml").values()
    expect("notes in the plan", len(plan["notes"]), len(volumes))
    project.up()
    expect("nodes", project.nodes(), {"a": ["n3"]})
    content = project.sh("a", "/site/tool; cat /site/link /etc/one /alias")
    expect("content", content, "tool\npageoneone")
    for path in ("/site/new", "/etc/one"):
        write = project.compose("exec", "-u", "root", "a", "touch", path, check=False)
        expect(f"exit code of writing {path}", write.returncode, 1)


def test_writable_path_pins_its_service(cluster: Cluster) -> None:
    project = new_project(cluster, "pinned", cluster.hosts[1])
    project.write({"data/host": "host"})
    writer = service(volumes=["./data:/data", "./new:/new"], restart="always")
    services = {"writer": writer, "reader": service(volumes=["./data:/data:ro"])}
    project.define(services)
    project.up()
    expect("nodes", project.nodes(), {"writer": ["n2"], "reader": ["n2"]})
    project.sh("writer", "cp /data/host /data/copy; cp /data/host /new/copy")
    expect("the reader's view", project.sh("reader", "cat /data/copy"), "host")
    for name in ("data/copy", "new/copy"):
        expect(f"{name} on the host", (project.files / name).read_text(), "host")

    # A checkout on another node must not move the service away from its data.
    other = new_project(cluster, "pinned", cluster.hosts[2])
    other.write({"data/copy": "other"})
    other.define(services | {"writer": writer | {"environment": {"A": "1"}}})
    expect("changes from another node", other.up(), ["writer"])
    expect("nodes", other.nodes(), {"writer": ["n2"], "reader": ["n2"]})
    expect("data after an update", other.sh("writer", "cat /data/copy"), "host")
    project.compose("down", "-v")
    expect("data after down -v", (project.files / "data/copy").read_text(), "host")


def test_remote_path_seeds_a_volume_once(cluster: Cluster) -> None:
    project = remote_project(cluster, "seeded")
    project.write({"data/file": "seed"})
    project.define({"a": service(volumes=["./data:/data", "./missing:/missing"])})
    project.up()
    expect("the first content", project.sh("a", "cat /data/file"), "seed")
    project.sh("a", "echo written | tee /missing/file >/data/file")
    expect("the operator's file", (project.files / "data/file").read_text(), "seed")

    project.write({"data/file": "later", "missing/file": "later"})
    project.compose("down")
    refused = project.compose("--json", "up", "-d", check=False)
    expect("a conflict", '"edit_conflict"' in refused.stdout + refused.stderr, True)
    project.write({"data/file": "seed"})
    (project.files / "missing/file").unlink()
    project.up()
    content = project.sh("a", "cat /data/file /missing/file").split()
    expect("the content after down and up", content, ["written", "written"])
    project.compose("down", "-v")
    project.up()
    content = project.sh("a", "cat /data/file /missing/file").split()
    expect("the content after down -v and up", content, ["written", "written"])
    project.compose("down")
    for name in names_of(cluster, "volume"):
        cluster.hosts[0].cli("volume", "rm", name)
    eventually("volumes after volume rm", lambda: names_of(cluster, "volume"), [])


def test_shared_volumes(cluster: Cluster) -> None:
    project = new_project(cluster, "shared")
    mounts = {"a": ["x"], "b": ["x", "y"], "c": ["y"], "d": ["z"], "e": ["z"], "f": ["z"]}
    services = {
        name: service(f"for it in /mnt/*; do touch $it/{name}; done", restart="always")
        | {"volumes": [f"{volume}:/mnt/{volume}" for volume in volumes]}
        for name, volumes in mounts.items()
    }
    project.define(services, volumes=dict.fromkeys("xyz"))
    project.up()
    nodes = project.nodes()
    for group in ("abc", "def"):
        expect(f"number of nodes of {group}", len({nodes[name][0] for name in group}), 1)
    eventually("x and y", lambda: project.sh("b", "cd /mnt; echo */*"), "x/a x/b y/b y/c")
    eventually("z", lambda: project.sh("d", "cd /mnt; echo */*"), "z/d z/e z/f")


def test_down_keeps_volumes(cluster: Cluster) -> None:
    project = new_project(cluster, "kept")
    mounts = ["named:/mnt/named", "outside:/mnt/outside", "/mnt/anonymous"]
    volumes = {"named": None, "outside": {"external": True}}
    project.define({"a": service(volumes=mounts)}, volumes=volumes)
    expect("error", project.error("compose", "up", "-d")["code"], "no_such_volume")
    cluster.hosts[0].cli("volume", "create", "outside", "--node", "n3")
    project.up()
    expect("nodes", project.nodes(), {"a": ["n3"]})
    project.sh("a", "for it in /mnt/*; do touch $it/file; done")
    files = "anonymous/file named/file outside/file"

    project.define({"a": service(volumes=mounts, environment={"A": "1"})}, volumes=volumes)
    project.up()
    expect("files after a change", project.sh("a", "cd /mnt; echo */*"), files)
    project.compose("down")
    project.up()
    expect("files after down", project.sh("a", "cd /mnt; echo */*"), files)
    project.compose("down", "-v")
    eventually("volumes after down -v", lambda: names_of(cluster, "volume"), ["outside"])


def test_docker_deletes_the_volumes_of_a_removed_service(cluster: Cluster) -> None:
    project = new_project(cluster, "held")
    project.define({"a": service(volumes=["named:/named", "/anonymous"])}, volumes={"named": None})
    project.up()
    project.through("docker", "down")
    project.through("docker", "down", "-v")
    eventually("the named volume", lambda: "held_named" in names_of(cluster, "volume"), False)


def test_read_only_paths_are_live_at_home(cluster: Cluster) -> None:
    project = home_project(cluster, "live")
    project.write({"site/page": "1", "one": "1", "data/sub/file": ""})
    volumes = ["./site:/site:ro", "./one:/one:ro"]
    services = {
        "near": service(volumes=volumes),
        "far": service(on=cluster.hosts[2], volumes=volumes),
        "reader": service(volumes=["./data/sub:/sub:ro"]),
        "writer": service(volumes=["./data:/data"], profiles=["tools"]),
    }
    project.define(services)
    project.up()
    shipped = {name: sorted(task.get("shipped", [])) for name, (task,) in project.tasks().items()}
    expect("shipped targets", shipped, {"near": [], "far": ["/one", "/site"], "reader": []})
    project.sh("near", "! touch /site/new && ! touch /one")

    def contents() -> list[str]:
        return [project.sh(name, "cat /site/page /one") for name in ("near", "far")]

    project.write({"site/page": "2", "one": "2"})
    expect("contents after an edit", contents(), ["22", "11"])
    project.compose("run", "--rm", "writer", "sh", "-c", "echo written >/data/sub/file")
    expect("a write through the parent", project.sh("reader", "cat /sub/file"), "written")
    expect("changes", project.up(), ["far", "near"])
    expect("contents after up", contents(), ["22", "22"])


def test_owners_and_modes_of_secrets(cluster: Cluster) -> None:
    project = new_project(cluster, "modes")
    project.write({"key": "key", "tool": "#!/bin/sh\necho tool"})
    os.chown(project.files / "key", 1000, 50)
    (project.files / "key").chmod(0o640)
    (project.files / "tool").chmod(0o755)
    given = {"source": "key", "target": "given", "uid": "7", "gid": "8", "mode": 0o400}
    keys = {"secrets": ["key", given], "configs": ["tool"], "user": "app"}
    services = {"near": service(**keys), "far": service(on=cluster.hosts[2], **keys)}
    project.define(services, secrets={"key": {"file": "key"}}, configs={"tool": {"file": "tool"}})
    project.up()
    script = "cd /run/secrets; stat -Lc %u:%g:%a key given; /tool; cat key; ! cat given"
    for name in services:
        expect(name, project.sh(name, script).split(), ["1000:50:640", "7:8:400", "tool", "key"])


@pytest.mark.breadth
def test_large_files_arrive_whole_or_are_refused(cluster: Cluster) -> None:
    project, limit = new_project(cluster, "large"), 500 << 10
    files = {"it": {"file": "value"}}
    project.define({"app": service(secrets=["it"], configs=["it"])}, secrets=files, configs=files)
    compose = project.files / "compose.yaml"
    compose.write_text(f"{compose.read_text()}\n# {'x' * 400_000}\n", encoding="utf-16")

    project.write({"value": "x" * (limit + 1)})
    expect("above the limit", project.error("compose", "up", "-d")["code"], "too_large")
    project.write({"value": "x" * limit})
    project.up()
    sizes = project.sh("app", "stat -Lc %s /run/secrets/it /it").split()
    expect("sizes at the limit", sizes, [str(limit)] * 2)

    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "x" * 400_000}}
    items = [{**config_map, "metadata": {"name": name}} for name in "abc"]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    project.write({"manifest.json": manifest})
    expect("objects of a manifest", len(project.reports("plan", "manifest.json")), len(items))


@pytest.mark.parametrize("client", CLIENTS)
def test_driver_opts_and_sys(cluster: Cluster, client: str) -> None:
    project = home_project(cluster, f"options-{client}", cluster.hosts[1])
    project.write({"data/file": "host"})
    options = {
        "bound": {"type": "none", "o": "bind", "device": f"{project.directory}/data"},
        "memory": {"type": "tmpfs", "o": "size=1m", "device": "tmpfs"},
    }
    volumes = {name: {"driver_opts": given} for name, given in options.items()}
    mounts = ["bound:/bound", "memory:/memory", "/sys:/sys:ro", "/sys:/host/sys:ro"]
    project.define({"a": service(volumes=mounts)}, volumes=volumes)
    project.through(client, "up", "-d")
    tmpfs = project.sh("a", "echo $(stat -fc %T /memory) $(($(stat -fc %b*%S /memory)))")
    expect("the tmpfs", tmpfs, f"tmpfs {1 << 20}")
    for path in ("/sys", "/host/sys"):
        expect(path, project.sh("a", f"stat -c %d {path}"), str(os.stat("/sys").st_dev))
    project.sh("a", "cp /bound/file /bound/copy")
    project.through(client, "down", "-v")
    expect("the host's file after down -v", (project.files / "data/copy").read_text(), "host")
