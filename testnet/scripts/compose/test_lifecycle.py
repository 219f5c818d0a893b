"""The commands that act on a running project, and what `up` reports when it cannot succeed."""

import time
from datetime import UTC, datetime

import pytest

from ..cluster import Cluster
from ..common import expect
from .steps import eventually, http_get, job_names, new_project, server, service

# Well below the timeouts that a command would otherwise wait for.
PROMPT_SECONDS = 15


@pytest.mark.breadth
def test_stop_start_kill_and_remove(cluster: Cluster) -> None:
    project = new_project(cluster, "daily")
    script = "trap 'echo reload' HUP; while :; do sleep 1d & wait || :; done"
    project.define({"a": service(script, restart="always"), "b": service(script), "c": service()})
    project.up()
    assert project.compose("version").stdout

    def having(status: str) -> str:
        return "".join(
            sorted(project.compose("ps", "--services", "--status", status).stdout.split())
        )

    before = project.start_times(*"abc")
    project.compose("kill", "-s", "HUP", "a", "b")
    eventually("signals", lambda: project.compose("logs").stdout.count("reload"), 2)
    project.compose("restart", "a", "b")
    kept = [old == new for old, new in zip(before, project.start_times(*"abc"), strict=True)]
    expect("processes kept by restart", kept, [False, False, True])
    for command, expected in [
        ("pause a b", ["c", "ab", ""]),
        ("unpause a b", ["abc", "", ""]),
        ("stop a b", ["c", "", "ab"]),
        ("start", ["abc", "", ""]),
        ("kill a b", ["c", "", "ab"]),
        ("rm -f", ["c", "", ""]),
        ("up -d", ["abc", "", ""]),
        ("down a", ["bc", "", ""]),
    ]:
        project.compose(*command.split())
        found = [having(status) for status in ("running", "paused", "exited")]
        expect(f"running, paused and exited services after {command}", found, expected)
    for command in ("start", "restart", "kill", "pause", "down", "pull"):
        expect(command, project.error("compose", command, "nope")["code"], "no_such_service")
    project.define({"b": service()})
    project.compose("down")
    expect("jobs after down with an orphan", job_names(cluster), [])


@pytest.mark.breadth
def test_timeout_overrides_the_grace_period(cluster: Cluster) -> None:
    project = new_project(cluster, "stubborn")
    deaf = {"command": ["sleep", "1d"], "stop_signal": "SIGCONT", "stop_grace_period": "40s"}
    project.define({restart: service(restart=restart, **deaf) for restart in ("always", "no")})
    for command in ("stop", "restart", "up -d --force-recreate", "down"):
        project.up()
        old = set(cluster.first.processes("sleep", "1d"))
        started = time.monotonic()
        project.compose(*command.split(), "-t", "0")
        assert time.monotonic() - started < PROMPT_SECONDS, command
        assert old and old.isdisjoint(cluster.first.processes("sleep", "1d")), command


@pytest.mark.breadth
def test_cp_port_logs_and_run(cluster: Cluster) -> None:
    n1 = cluster.first
    project = new_project(cluster, "handy")
    project.define({"web": server("web", ports=["80", "8030:81"])})
    project.write({"in/index.html": "copied"})
    project.up()
    project.compose("cp", "in", "web:/copy")
    project.compose("cp", "web:/copy/index.html", "out")
    expect("the copy", (project.files / "out").read_text(), "copied")

    def published(port: str) -> int:
        return int(project.compose("port", "web", port).stdout.rpartition(":")[2])

    expect("the fixed port", published("81"), 8030)
    eventually("the dynamic port", lambda: http_get(n1.address, published("80")), "web")
    project.error("compose", "port", "web", "82")

    def logs(*flags: str) -> list[str]:
        return project.compose("logs", "--no-log-prefix", *flags).stdout.split()

    project.sh("web", "echo early >/proc/1/fd/1")
    eventually("the first line", logs, ["early"])
    between = datetime.now(UTC).isoformat()
    project.sh("web", "echo late >/proc/1/fd/1")
    eventually("both lines", lambda: logs("--since", "1h"), ["early", "late"])
    expect("halves", [logs("--until", between), logs("--since", between)], [["early"], ["late"]])

    serve = ["sh", "-c", "trap exit TERM; httpd -fh /in & wait"]
    project.compose("run", "-d", "-v", "./in:/in", "-p", "8031:80", "web", *serve)
    eventually("the page of run", lambda: http_get(n1.address, 8031), "copied")


@pytest.mark.parametrize("image", ["busybox", pytest.param("stateful", marks=pytest.mark.breadth)])
def test_writable_layer(cluster: Cluster, image: str) -> None:
    project = new_project(cluster, f"layer-{image}")
    names = ("always", "no")
    # Each step's commands, the version in the file, and the version and files that result.
    for commands, version, expected in [
        ("up -d", 1, "1"),
        ("stop, up -d", 1, "1 /layer"),
        ("restart", 1, "1 /layer"),
        ("down, up -d", 1, "1"),
        ("up -d --force-recreate", 1, "1"),
        ("up -d --no-recreate", 2, "1 /layer"),
        ("up -d", 2, "2"),
    ]:
        keys = {"image": image, "environment": {"VERSION": version}}
        project.define({name: service(restart=name, **keys) for name in names})
        for command in commands.split(", "):
            project.compose(*command.split())
        for name in names:
            found = project.sh(name, "echo $VERSION $(ls /layer); touch /layer")
            expect(f"restart: {name} after {commands}", found, expected)


@pytest.mark.breadth
@pytest.mark.parametrize("restart", ["no", "always"])
def test_up_fails_at_once(cluster: Cluster, restart: str) -> None:
    project = new_project(cluster, f"prompt-{restart}")
    faults = [
        ({"command": ["/missing"]}, "service_failed"),
        ({"deploy": {"resources": {"reservations": {"cpus": "64"}}}}, "unschedulable"),
        ({"x-starling": {"constraint": ["node.hostname==absent"]}}, "unschedulable"),
        ({"privileged": True}, "unschedulable"),
    ]
    for deployed in (False, True):
        for keys, code in faults:
            if deployed:
                project.define({"a": service(restart=restart)})
                project.up()
            project.define({"a": service(restart=restart, **keys), "b": service(depends_on=["a"])})
            started = time.monotonic()
            error = project.error("compose", "up", "-d")
            assert time.monotonic() - started < PROMPT_SECONDS, error
            expect(f"code of {error}", error["code"], code)
            assert error["hint"] and "b" not in project.tasks("-a")
            if not deployed:
                project.compose("down")


@pytest.mark.breadth
def test_name_conflicts(cluster: Cluster) -> None:
    wiki, trial = new_project(cluster, "wiki"), new_project(cluster, "wiki-test")
    wiki.define({"test-db": service(restart="always")})
    wiki.up()
    started = wiki.start_times("test-db")
    idle = service()["command"]
    cluster.first.cli("run", "-d", "--name=wiki-test-job", "--replicas=1", "busybox", *idle)
    for name in ("db", "job"):
        trial.define({name: service(restart="always")})
        expect(name, trial.error("compose", "up", "-d")["code"], "name_conflict")
        trial.compose("down")
    expect("jobs", job_names(cluster), ["wiki-test-db", "wiki-test-job"])
    expect("the start time", wiki.start_times("test-db"), started)


@pytest.mark.breadth
def test_long_names(cluster: Cluster) -> None:
    project = new_project(cluster, "p" * 60)
    one, two = (f"{'s' * 40}-{end}" for end in ("one", "two"))
    services = {
        one: server("one", volumes=["records:/data"]),
        two: server("two", secrets=["token"]),
    }
    project.write({"token": "value"})
    project.define(services, volumes={"records": None}, secrets={"token": {"file": "token"}})
    project.up()
    eventually("pages", lambda: project.sh(one, f"wget -qO- {one} {two}"), "one\ntwo")
    expect("changes", project.up(), [])
    project.compose("down", "-v")
    expect("jobs and volumes", (job_names(cluster), cluster.volumes()), ([], {}))
