"""The order of `up`, and what a second `up` changes."""

import json

import pytest

from ..cluster import Cluster
from ..common import expect, run, succeeds
from ..common.hosts import GATEWAY
from ..docker.registry import running_registry
from ..volumes.steps import archives
from .steps import (
    Json,
    eventually,
    http_get,
    names_of,
    new_project,
    service,
)

pytestmark = pytest.mark.breadth

FAST = {"interval": "100ms", "retries": 2}


def test_dependency_order(cluster: Cluster) -> None:
    project = new_project(cluster, "order")
    check = {**FAST, "test": "grep db order", "start_period": "30s"}
    db = "sleep 0.5; echo db >>order; trap 'echo db-stop >>order; exit' TERM"
    app = "trap 'sleep 0.5; echo app-stop >>order; exit' TERM; echo app >>order"
    migrate = {"image": "busybox", "command": "sh -c 'sleep 0.5; echo migrate >>order'"}
    services = {
        "db": service(db, healthcheck=check),
        "migrate": migrate | _after("db", "healthy"),
        "app": service(app) | _after("migrate", "completed_successfully"),
    }
    log = {"volumes": ["./log:/log"], "working_dir": "/log"}
    project.define({name: {**keys, **log} for name, keys in services.items()})
    project.up()

    def order() -> list[str]:
        return (project.files / "log/order").read_text().split()

    eventually("the order of up", order, ["db", "migrate", "app"])
    project.compose("down")
    expect("the order of down", order()[3:], ["app-stop", "db-stop"])


def test_failed_dependencies(cluster: Cluster) -> None:
    unhealthy = service(healthcheck={**FAST, "test": "false"})
    failing = {"image": "busybox", "command": ["false"]}
    for name, first, condition in [
        ("unhealthy", unhealthy, "healthy"),
        ("failing", failing, "completed_successfully"),
    ]:
        project = new_project(cluster, name)
        project.define({"first": first, "second": service() | _after("first", condition)})
        expect("error", project.error("compose", "up", "-d")["code"], "service_failed")
        expect("services with tasks", list(project.tasks("-a")), ["first"])


def _after(other: str, condition: str) -> Json:
    return {"depends_on": {other: {"condition": f"service_{condition}"}}}


def test_only_what_differs(cluster: Cluster) -> None:
    """Covers a service of each kind: one that is always restarted, and one that runs once."""
    project = new_project(cluster, "differs")
    inputs: dict[str, Json] = {
        "env": {"env_file": "env"},
        "file": {"volumes": ["./file:/value:ro"]},
        "secret": {"secrets": [{"source": "it", "target": "/value"}]},
        "config": {"configs": [{"source": "it", "target": "/value"}]},
        "same": {"volumes": ["./same:/value:ro"], "secrets": ["same"]},
    }
    services = {
        f"{name}-{restart}": service(restart=restart) | keys
        for name, keys in inputs.items()
        for restart in ("always", "no")
    }
    secrets = {"it": {"file": "secret"}, "same": {"file": "same"}}
    project.define(services, secrets=secrets, configs={"it": {"file": "config"}})
    project.write(dict.fromkeys(inputs, "VALUE=1"))
    project.up()
    times = project.start_times("same-always", "same-no")
    expect("changes of a second up", project.up(), [])
    expect("planned changes", project.changes("plan", "compose.yaml"), [])

    # The file `same` gets a new modification time.
    project.write({**dict.fromkeys(inputs, "VALUE=2"), "same": "VALUE=1"})
    changed = sorted(name for name in services if not name.startswith("same"))
    expect("changes", project.up(), changed)
    for name in changed:
        expect(f"value in {name}", project.sh(name, "cat /value || env | grep VALUE"), "VALUE=2")
    expect("start times of the others", project.start_times("same-always", "same-no"), times)
    project.compose("down")
    left = [
        it for it in names_of(cluster, "secret") + names_of(cluster, "config") if "differs" in it
    ]
    expect("secrets and configs after down", left, [])


def test_scale_and_recreate(cluster: Cluster) -> None:
    project = new_project(cluster, "scale")
    project.define({"always": service(restart="always"), "once": service()})
    project.up()
    times = project.start_times("always", "once")
    expect("recreated services", project.up("--force-recreate"), ["always", "once"])
    expect("old processes", set(project.start_times("always", "once")) & set(times), set())
    project.up("--scale", "always=3", "--scale", "once=2")
    expect("replicas", {k: len(it) for k, it in project.nodes().items()}, {"always": 3, "once": 2})


def test_published_ports(cluster: Cluster) -> None:
    n1, n2, n3 = cluster.hosts
    project = new_project(cluster, "ports", n2)
    serve = "cd /tmp; echo $NAME >index.html; httpd"
    far = service(serve, n3, ports=["8001:80"], environment={"NAME": "far"})
    near = service(serve, ports=["127.0.0.1:8002:80"], environment={"NAME": "near"})
    project.define({"far": far, "near": near})
    project.up()
    expect("nodes", project.nodes(), {"far": ["n3"], "near": ["n2"]})

    def local(port: int) -> str:
        return run(*n2.prefix, "busybox", "wget", "-qO-", f"127.0.0.1:{port}", timeout=5).stdout

    eventually("the port on the loopback of the client's node", lambda: local(8001), "far\n")
    eventually("the port on another node", lambda: http_get(n1.address, 8001), "far")
    eventually("the loopback port", lambda: local(8002), "near\n")
    outside = succeeds("busybox", "wget", "-qO-", f"{n2.address}:8002", timeout=5)
    expect("the loopback port answers from outside", outside, False)

    project.define({"far": far | {"environment": {"NAME": "new"}}, "near": near})
    expect("changes", project.up(), ["far"])
    eventually("the port after a change", lambda: local(8001), "new\n")


def test_pull(cluster: Cluster) -> None:
    project = new_project(cluster, "pulled")
    with running_registry(cluster.scratch, f"{GATEWAY}:5000") as registry:
        settings = json.dumps({"plain": [registry.address]})
        cluster.first.path(cluster.first.data / "registries.json").write_text(settings)
        pulled = service(image=f"{registry.address}/app")
        project.define({"pulled": pulled, "loaded": service(pull_policy="never")})
        project.error("compose", "pull")
        registry.publish(archives()["busybox"], "app")
        project.up()
        registry.publish(archives()["rare"], "app")
        expect("changes before pull", project.up(), [])
        project.compose("pull")
        expect("changes after pull", project.up(), ["pulled"])
        project.sh("pulled", "ls /rare")

        daily = {"pull_policy": "daily"}
        project.define({"pulled": pulled | daily, "loaded": service() | daily})
        registry.publish(archives()["busybox"], "app")
        project.up()
        project.sh("pulled", "test ! -e /rare")
    expect("changes without the registry", project.up(), [])
