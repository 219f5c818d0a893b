"""The subcommands of `starling compose`, and the errors and warnings of a file."""

import json
import os
import signal
import subprocess

import pytest

from ..cluster import Cluster
from ..common import expect, wait_until
from .steps import TIMEOUT, eventually, job_names, names_of, new_project, service

pytestmark = pytest.mark.breadth


def test_ps_logs_exec_and_run(cluster: Cluster) -> None:
    _, n2, n3 = cluster.hosts
    project = new_project(cluster, "tools")
    web = service("echo one; echo two; echo page >index.html; httpd", n2, working_dir="/tmp")
    client = service("echo three", n3, depends_on=["web"], environment={"A": "file"}, user="app")
    project.define({"web": web, "client": client})

    fetch = "until wget -qO- web; do sleep 0.1; done; echo $A; cat; exit 7"
    flags = ["--rm", "-e", "A=flag"]
    result = project.compose("run", *flags, "client", "sh", "-c", fetch, check=False, stdin="in\n")
    expect("result of run", (result.returncode, result.stdout), (7, "page\nflag\nin\n"))
    expect("jobs after run --rm", job_names(cluster), ["tools-web"])

    expect("started services", project.up(), ["client"])
    expect("nodes", project.nodes(), {"web": ["n2"], "client": ["n3"]})
    expect("ps of one service", list(project.tasks("web")), ["web"])

    def logs(*args: str) -> list[str]:
        return sorted(project.compose("logs", "--no-log-prefix", *args).stdout.split())

    eventually("the output of all services", logs, ["one", "three", "two"])
    expect("the last line of one service", logs("--tail", "1", "web"), ["two"])
    expect("defaults of exec", project.sh("client", "echo $A $(id -un)"), "file app")
    flags = ["-u", "root", "-w", "/etc", "-e", "A=flag"]
    script = "echo $A $(id -un) $PWD $(cat); exit 3"
    result = project.compose("exec", *flags, "client", "sh", "-c", script, check=False, stdin="in")
    expect("result of exec", (result.returncode, result.stdout), (3, "flag root /etc in\n"))
    for command in (["up", "-d", "nope"], ["logs", "nope"], ["exec", "nope", "true"]):
        expect(f"error of {command}", project.error("compose", *command)["code"], "no_such_service")

    project.compose("stop", "client")
    expect("services after stop", list(project.tasks()), ["web"])
    expect("services with ended ones", sorted(project.tasks("-a")), ["client", "web"])
    expect("services that up starts again", project.up(), ["client"])

    # Another node has no file, only the project's name.
    n3.cli("compose", "-p", "tools", "down")
    eventually("jobs after down", lambda: job_names(cluster), [])
    eventually(
        "the network after down", lambda: "tools_default" in names_of(cluster, "network"), False
    )


def test_attached_up(cluster: Cluster) -> None:
    project = new_project(cluster, "attached")
    project.define({"a": service("echo from-a"), "b": service("echo from-b", restart="always")})
    output = cluster.scratch / "attached.out"
    with output.open("w") as file:
        argv = project.argv("compose", "up")
        # A new process group, because nsenter passes no signal on to its child.
        up = subprocess.Popen(argv, stdout=file, stderr=subprocess.DEVNULL, process_group=0)
    try:
        lines = {"from-a", "from-b"}
        wait_until(
            "both services' output", lambda: lines <= set(output.read_text().split()), TIMEOUT
        )
    finally:
        os.killpg(up.pid, signal.SIGINT)
        up.wait(TIMEOUT)
    eventually("tasks after Ctrl-C", project.tasks, {})


def test_exit_code_of_a_service(cluster: Cluster) -> None:
    project = new_project(cluster, "checks")
    test = {"image": "busybox", "command": "sh -c 'exit 5'", "depends_on": ["db"]}
    project.define({"db": service(restart="always"), "test": test})
    result = project.compose("up", "--exit-code-from", "test", check=False)
    expect("exit code", result.returncode, 5)
    expect("tasks", project.tasks(), {})


def test_profiles_overrides_and_orphans(cluster: Cluster) -> None:
    project = new_project(cluster, "layers")
    main = service(environment={"A": "base", "B": "${B:-unset}"}, env_file="main.env")
    project.define({"main": main, "old": service(), "debug": service(profiles=["debug"])})
    override = "\ufeffservices:\r\n  main: # web\r\n    environment:\r\n      - A=override\r\n"
    project.write({"compose.override.yaml": override, ".env": "B=dot\n", "main.env": "C='$x y'\n"})
    expect("services without a profile", project.up(), ["main", "old"])
    expect("variables", project.sh("main", 'echo "$A $B $C"'), "override dot $x y")
    expect(
        "services of the profile",
        project.changes("compose", "--profile=debug", "up", "-d"),
        ["debug"],
    )

    project.define({"main": main, "debug": service(profiles=["debug"])})
    expect("changes", project.up(), [])
    expect("jobs", job_names(cluster), ["layers-debug", "layers-main", "layers-old"])
    project.up("--remove-orphans")
    expect("jobs without orphans", job_names(cluster), ["layers-debug", "layers-main"])


def test_errors_and_warnings(cluster: Cluster) -> None:
    project = new_project(cluster, "faulty")
    expect("without a file", project.error("compose", "up")["code"], "no_compose_file")
    start = "services:\n  a:\n    image: busybox\n"
    for line in ["prots: [80]", "ports: [http]", "user: ${NOPE:?}", "depends_on: [b]", "cpus: x"]:
        project.write({"compose.yaml": f"{start}    {line}\n"})
        error = project.error("compose", "up", "-d")
        located = "compose.yaml:4:" in json.dumps(error)
        expect(f"code and location of {error}", (error["code"], located), ("bad_file", True))
    expect("jobs", job_names(cluster), [])

    project.write({"compose.yaml": f"{start}    mac_address: 02:00:00:00:00:01\n"})
    warnings = project.cli("plan", "compose.yaml").stderr
    expect(f"{warnings!r} locates the key", "compose.yaml:4: services.a.mac_address" in warnings, 1)


def test_plain_process(cluster: Cluster) -> None:
    project = new_project(cluster, "plain")
    extension = {"exec": True, "constraint": ["node.hostname==n2"]}
    project.define({"host": {"command": ["uname", "-n"], "x-starling": extension}})
    project.compose("up", "-d")
    eventually("its output", lambda: project.compose("logs", "--no-log-prefix").stdout, "n2\n")
