"""Passwords in specifications reach deployers, but not viewers, previews or problems."""

import json
import stat
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ..common import wait_until
from ..frameworks import messages
from ..frameworks.framework import Raw
from ..frameworks.wire import Reply, bearer, request
from ..kubernetes.kubectl import IDLE, IMAGE, template, workload
from .lab import Lab, connect, expect_error, expect_success, read_reply, request_head

PASSWORD = "example-password"
SCRIPT = f": {PASSWORD}; {IDLE}"


def expect_redacted(lab: Lab, read: Callable[[str, str], Reply], *paths: str) -> None:
    viewer, deployer = lab.create_token("viewer"), lab.create_token("deployer")
    for path in paths:
        assert PASSWORD in expect_success(path, read(deployer, path)).text, path
        assert PASSWORD not in expect_success(path, read(viewer, path)).text, path


def read_native(lab: Lab, token: str, path: str) -> Reply:
    return lab.api(token, f"GET /v1/{path}")


def call_docker(lab: Lab, mounted: Path, route: str, body: object = None) -> str:
    data = b"" if body is None else json.dumps(body).encode()
    with connect(lab.first, mounted) as connection:
        connection.sendall(request_head(route, {"Content-Length": str(len(data))}) + data)
        return expect_success(route, read_reply(connection)).text


def test_compose_service(lab: Lab) -> None:
    service = {
        "image": IMAGE,
        "command": ["sh", "-c", SCRIPT],
        "restart": "always",
        "environment": {"WORD": PASSWORD},
        "labels": {"traefik.enable": "true"},
        "healthcheck": {"test": f"echo {PASSWORD}; test ! -e /down", "interval": "200ms"},
    }
    text = json.dumps({"services": {"db": service}})
    file = lab.cluster.write("shop", {"compose.yaml": text}) / "compose.yaml"
    compose = partial(lab.first.cli, "compose", "--file", file)
    compose("up", "-d", "--wait")
    paths = ["jobs/shop-db", "jobs/shop-db/why", "projects/shop", "tasks", "events"]
    expect_redacted(lab, partial(read_native, lab), *paths)

    def read_docker(path: str) -> str:
        return call_docker(lab, mounted, f"GET {path}")

    mounted = lab.docker_socket("default", "viewer")
    inspected = read_docker("/containers/shop-db.1/json")
    assert "WORD=" in inspected and "traefik.enable" in inspected
    others = read_docker("/containers/json") + read_docker("/containers/shop-db.1/top")
    assert PASSWORD not in inspected + others

    file.write_text(text.replace(PASSWORD, f"{PASSWORD}-2"))
    for flags in ([], ["--json"]):
        preview = compose("up", "--dry-run", *flags).stdout
        assert "WORD" in preview and PASSWORD not in preview

    bundle = lab.scratch / "shop.tar"
    lab.first.cli("bundle", "export", "shop-db", "-o", bundle)
    assert stat.S_IMODE(bundle.stat().st_mode) == 0o600


def test_problem_of_a_failing_probe(lab: Lab) -> None:
    probe = [f"--health-cmd=echo {PASSWORD}; false", "--health-interval=100ms"]
    flags = ["--name=failing", "--replicas=1", "--stop-timeout=0", *probe]
    lab.cli("run", "-d", *flags, IMAGE, "sh", "-c", IDLE)

    def causes() -> list[str]:
        problems = read_native(lab, lab.admin_token, "problems").json()["items"]
        return [problem["cause"] for problem in problems if problem["subject"] == "failing"]

    assert PASSWORD not in str(wait_until("the problem", causes, 60))
    lab.cli("rm", "--force", "failing")


def test_kubernetes_deployment(lab: Lab) -> None:
    pods = template("site", SCRIPT, {"env": [{"name": "WORD", "value": PASSWORD}]})
    admin = lab.kubectl(lab.admin_token, "default")
    admin.apply(workload("Deployment", pods))
    admin.run("rollout", "status", "deployment/site")

    def read(token: str, kind: str) -> Reply:
        return Reply(200, lab.kubectl(token, "default").run("get", kind, "-ojson").stdout)

    expect_redacted(lab, read, "deployments", "replicasets", "pods")
    expect_redacted(lab, partial(read_native, lab), "jobs")

    viewer = lab.create_token("viewer")
    copy = {"op": "copy", "from": "/spec/template/spec/containers/0/env/0/value"}
    patch = json.dumps([copy | {"path": "/metadata/annotations/copy"}])
    flags = ["--dry-run=server", "--type=json", "-ojson", "-p", patch]
    patched = lab.kubectl(viewer, "default").run("patch", "deployment/site", *flags)
    assert PASSWORD not in patched.stdout

    shown = read(viewer, "deployment/site").text
    assert admin.run("replace", "-f-", stdin=shown, check=False).returncode == 1
    assert PASSWORD in admin.run("exec", "deployment/site", "--", "env").stdout


def test_marathon_app(lab: Lab) -> None:
    def call(method: str, body: object, token: str, path: str) -> Reply:
        return request(lab.first.marathon, method, path, body, bearer(token))

    app = {"id": "/app", "cmd": SCRIPT, "cpus": 0.1, "env": {"WORD": PASSWORD}}
    expect_success("the app", call("POST", app, lab.admin_token, "/v2/apps"))
    expect_redacted(lab, partial(call, "GET", None), "/v2/apps", "/v2/apps/app", "/v2/groups")
    expect_redacted(lab, partial(read_native, lab), "jobs/app")

    job = {"name": "copy", "image": IMAGE, "env": ["WORD=<redacted>"]}
    expect_error("a placeholder", lab.api(lab.admin_token, "POST /v1/jobs", job), 422, "bad_job")


def test_swarm_service(lab: Lab) -> None:
    viewer, deployer = (lab.docker_socket("default", role) for role in ("viewer", "deployer"))
    container = {"Image": IMAGE, "Command": ["sh", "-c", SCRIPT], "Env": [f"WORD={PASSWORD}"]}
    spec = {"Name": "swarm", "TaskTemplate": {"ContainerSpec": container}}
    call_docker(lab, deployer, "POST /services/create", spec)
    lab.wait_until_running("swarm")
    for route in ("GET /services", "GET /services/swarm", "GET /tasks"):
        assert PASSWORD in call_docker(lab, deployer, route), route
        shown = call_docker(lab, viewer, route)
        assert "WORD=" in shown and PASSWORD not in shown, route


def test_mesos_task(lab: Lab) -> None:
    options = {"parameter": [{"key": "password", "value": PASSWORD}]}
    source = {"type": "DOCKER_VOLUME", "docker_volume": {"name": "nas", "driver_options": options}}
    container = messages.docker(IMAGE, parameters=[{"key": "env", "value": f"WORD={PASSWORD}"}])
    container["volumes"] = [{"container_path": "/data", "mode": "RW", "source": source}]
    framework = Raw(lab, lab.first)
    offer = framework.offer(lab.first, lambda offer: messages.amount(offer, "cpus") > 1)
    task = messages.task("secretive", SCRIPT, container=container)
    framework.accept(offer, messages.launch(offer, task))
    framework.status("secretive", "TASK_RUNNING")

    def read(token: str, path: str) -> Reply:
        return request(lab.first.mesos, "GET", path, None, bearer(token))

    expect_redacted(lab, read, "/state", "/frameworks", "/tasks", "/slave(1)/state")
