"""Who may mount a guarded host path on a node that runs without `--trust-jobs`."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from ..cluster import DOCKER_SOCKET, Cluster
from ..common import expect, run
from ..common.hosts import wait_for_members
from .steps import CLIENTS, Project, eventually, home_project, remote_project, service

OWNER, OTHER = 1000, 1001
DENIED = "host_path_denied"


def owned_project(cluster: Cluster, name: str, uid: int = OWNER) -> Project:
    project = home_project(cluster, name)
    project.write({"data/file": name})
    run("chown", "-R", f"{uid}:{uid}", project.files)
    return project


def mount_of(project: Project) -> str:
    return f"{project.directory}/data:/data"


def docker_mounts(project: Project, socket: Path = DOCKER_SOCKET) -> bool:
    """Return whether a container that is created on this socket can read the project's data."""
    body = {
        "Image": "busybox",
        "Cmd": ["cat", "/data/file"],
        "HostConfig": {"Binds": [mount_of(project)]},
    }
    status, reply = project.request("POST /containers/create", body, socket)
    if status == 201:
        route = f"POST /containers/{reply['Id']}"
        status, reply = project.request(f"{route}/start", socket=socket)
        if status == 204:
            expect("exit code", project.request(f"{route}/wait", socket=socket)[1]["StatusCode"], 0)
            return True
    assert "--trust-jobs" in reply["message"]
    return False


@pytest.mark.parametrize("client", CLIENTS)
def test_root_mounts_in_place(cluster: Cluster, client: str) -> None:
    project = owned_project(cluster, f"root-{client}")
    project.write({"single": ""})
    project.define({"a": service(volumes=["./data:/data", "./new:/new", "./single:/single"])})
    project.through(client, "up", "-d")
    expect("the owner", project.sh("a", "stat -c %u /data/file"), str(OWNER))
    project.sh("a", "echo written | tee /data/file /new/file /single")
    expect("volumes", cluster.volumes(), {})
    project.through(client, "down", "-v")
    for name in ("data/file", "new/file", "single"):
        expect(name, (project.files / name).read_text(), "written\n")


def test_only_root_and_the_owner(cluster: Cluster) -> None:
    root = owned_project(cluster, "owned")
    owner, other = root.as_user(OWNER), root.as_user(OTHER)
    root.define({"a": service(volumes=["./data:/data", "./new:/new"])})
    read = ["run", "--rm", "-v", mount_of(root), "busybox", "cat", "/data/file"]
    for command in (["compose", "up", "-d"], ["deploy", "compose.yaml"]):
        expect(f"{command} of another user", other.error(*command)["code"], DENIED)
    assert not (root.files / "new").exists()

    owner.cli("deploy", "compose.yaml")
    expect("the file", owner.sh("a", "cat /data/file"), "owned")
    # The directory `new` exists by now, and must still count as the owner's.
    root.define({"a": service("true", volumes=["./data:/data", "./new:/new"])})
    expect("a change by another user", other.error("compose", "up", "-d")["code"], DENIED)
    expect("changes by the owner", owner.up(), ["a"])
    for caller in (root, owner):
        expect("run", caller.cli(*read).stdout, "owned")
        assert docker_mounts(caller)
    assert not docker_mounts(other)
    other.cli("run", "-d", "--name=refused", *read[2:], check=False)
    expect_refused(cluster, "refused")


def expect_refused(cluster: Cluster, job: str) -> None:
    """The job was not stored, or it waits for a node that trusts it."""

    def refused() -> bool:
        why = cluster.first.cli("--json", "why", job, check=False)
        return "no_such_job" in why.stderr or "--trust-jobs" in why.stdout

    eventually(f"the refusal of {job}", refused, True)


def test_links_do_not_extend_a_grant(cluster: Cluster) -> None:
    foreign = owned_project(cluster, "foreign", OTHER)
    project = owned_project(cluster, "linked").as_user(OWNER)
    project.define({"a": service("touch /data/mark", volumes=["./data:/data"], restart="always")})
    project.up()
    project.compose("stop")
    data = project.files / "data"
    data.rename(project.files / "saved")
    data.symlink_to(foreign.directory / "data")
    os.lchown(data, OWNER, OWNER)
    project.error("compose", "start")
    project.compose("down")
    expect("a new up", project.error("compose", "up", "-d")["code"], DENIED)
    expect("the other user's files", os.listdir(foreign.files / "data"), ["file"])

    data.unlink()
    data.symlink_to("saved")
    project.up()
    expect("a link to the user's own directory", project.sh("a", "cat /data/file"), "linked")


def test_another_node_cannot_change_what_runs(cluster: Cluster) -> None:
    n1, n2, _ = cluster.hosts
    project, other = owned_project(cluster, "granted"), home_project(cluster, "granted", n2)
    original = service(volumes=["./data:/data"], restart="always")
    project.define({"a": original})
    project.up()
    started = project.start_times("a")
    for change in (
        {"image": "stateful"},
        {"command": ["sleep", "1d"]},
        {"environment": {"A": "1"}},
        {"volumes": [".:/data"]},
        {"healthcheck": {"test": "true"}},
    ):
        other.define({"a": original | change})
        expect(f"error of {change}", other.error("compose", "up", "-d")["code"], DENIED)
    expect("error of update", other.error("update", "granted-a", "-e", "A=1")["code"], DENIED)
    other.define({"a": original})
    expect("error of run", other.error("compose", "run", "--rm", "a", "true")["code"], DENIED)
    expect("changes of the same file", other.up(), [])
    expect("the start time", project.start_times("a"), started)

    n1.cli("down")
    n1.up()
    wait_for_members(cluster.hosts)
    for command in ("stop", "start", "restart"):
        other.compose(command)
    assert other.start_times("a") != started
    other.up("--scale", "a=2")
    expect("nodes", other.nodes(), {"a": ["n1", "n1"]})
    expect("the file", other.sh("a", "cat /data/file"), "granted")


def test_operator_and_dashboard_get_no_grant(cluster: Cluster) -> None:
    project, remote = owned_project(cluster, "relayed"), remote_project(cluster, "relayed")
    for checkout in (project, remote):
        checkout.define({"a": service(volumes=[mount_of(project)])})
    expect("error of an operator", remote.error("compose", "up", "-d")["code"], DENIED)

    # A new process group, because nsenter passes no signal on to its child.
    argv = project.argv("ui", "-q")
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, process_group=0) as ui:
        try:
            url, code = ui.stdout.readline().strip().split("/#code=")

            def post(path: str, body: object, *flags: str) -> dict:
                curl = ["curl", "-sS", *flags, "--json", json.dumps(body), url + path]
                return json.loads(run(*cluster.first.prefix, *curl).stdout)

            token = post("/ui/session", {"code": code})["token"]
            reply = post("/v1/apply", project.as_request(), "--oauth2-bearer", token)
        finally:
            os.killpg(ui.pid, signal.SIGTERM)
    expect(f"code of {reply}", reply.get("error", {}).get("code"), DENIED)
    expect("tasks", project.tasks(), {})
    project.up()
    expect("the file after a local up", project.sh("a", "cat /data/file"), "relayed")


def test_mounted_socket_gets_no_grant(cluster: Cluster) -> None:
    project = owned_project(cluster, "socket")
    admin = {"x-starling": {"docker-socket": "admin"}}
    sockets = ["/var/run/docker.sock:/engine.sock", f"{DOCKER_SOCKET}:/real.sock"]
    project.define({"a": service(volumes=sockets, **admin)})
    project.up()
    pid = cluster.first.items("top", project.tasks()["a"][0]["task"])[0]["pid"]
    assert not docker_mounts(project, Path(f"/proc/{pid}/root/engine.sock"))
    # The agent's own socket tells a container's processes from the host's.
    body = {
        "Image": "busybox",
        "Labels": {"com.docker.compose.project": "inner"},
        "HostConfig": {"Binds": [mount_of(project)]},
    }
    curl = ["curl", "-so/dev/null", "-w%{http_code}", "--json", json.dumps(body)]
    curl += ["--unix-socket", f"/proc/{pid}/root/real.sock", "http://localhost/containers/create"]
    inside = run(*cluster.first.prefix, "nsenter", "--pid", f"--target={pid}", *curl)
    expect("status in the container", inside.stdout, "403")
    assert docker_mounts(project)
