"""The socket that `starling compose up` gives to a service that mounts /var/run/docker.sock."""

import json
from collections.abc import Mapping
from functools import partial

from ..cluster import Cluster
from ..common import Failure, expect
from ..volumes.steps import eventually
from .steps import BUSYBOX, clients, curl_image, daemon, fetch, traefik_image, web_server

MOUNT = "/var/run/docker.sock:/var/run/docker.sock"
PORT = 8084


def compose(cluster: Cluster, project: str, *args: str) -> str:
    """Run `starling compose` for a project that has its own namespace."""
    options = ["--file", f"{cluster.scratch}/{project}/compose.yaml", "--namespace", project]
    return cluster.hosts[0].cli("compose", *options, *args).stdout


def up(cluster: Cluster, project: str, services: Mapping[str, object]) -> None:
    cluster.write(project, {"compose.yaml": json.dumps({"services": services})})
    compose(cluster, project, "up", "-d", "--remove-orphans")


def site(name: str, node: str) -> dict[str, object]:
    labels = {
        f"traefik.http.routers.{name}.rule": f"Host(`{name}.test`)",
        f"traefik.http.services.{name}.loadbalancer.server.port": "80",
    }
    return {"image": BUSYBOX, "command": web_server(name), "labels": labels, **on(node)}


def on(node: str) -> dict[str, object]:
    return {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}}


def test_traefik_discovers_services(cluster: Cluster) -> None:
    host = cluster.hosts[0]
    host.cli("image", "load", "-i", traefik_image())
    options = ["traefik", "--providers.docker", "--providers.providersThrottleDuration=100ms"]
    options += ["--entrypoints.web.address=:80", "--global.checkNewVersion=false"]
    proxy = {"image": "traefik", "command": options, "ports": [f"{PORT}:80"], **on("n1")}
    proxy["volumes"] = [f"{MOUNT}:ro"]

    def page(name: str) -> str:
        try:
            return fetch(host.address, PORT, f"{name}.test")
        except Failure as failure:
            return str(getattr(failure.__cause__, "code", failure))

    up(cluster, "other", {"foreign": site("foreign", "n2")})
    up(cluster, "edge", {"proxy": proxy, "early": site("early", "n2")})
    eventually("the first service", partial(page, "early"), "early")
    # Traefik learns of these changes only from the event stream.
    up(cluster, "edge", {"proxy": proxy, "late": site("late", "n3")})
    eventually("the added service", partial(page, "late"), "late")
    eventually("the removed service", partial(page, "early"), "404")
    expect("a service of another namespace", page("foreign"), "404")


def test_roles_limit_the_socket(cluster: Cluster) -> None:
    host, outside = cluster.hosts[0], clients(cluster)[0]
    foreign = outside.output("run", "-d", "--name", "foreign", BUSYBOX, *daemon())
    outside.cli("secret", "create", "foreign", "-", stdin="x")
    host.cli("image", "load", "-i", curl_image())
    viewer = {"image": "curl", "command": daemon(), "volumes": [MOUNT]}
    roles = {it: {**viewer, "x-starling": {"docker-socket": it}} for it in ("deployer", "admin")}
    up(cluster, "tools", {"viewer": viewer, **roles})

    def request(role: str, method: str, path: str, body: object = None) -> tuple[int, str]:
        curl = ["curl", "-s", "--unix-socket", "/var/run/docker.sock", "-w", "%{http_code}"]
        curl += ["-X", method, *(["--json", json.dumps(body)] if body else [])]
        output = compose(cluster, "tools", "exec", "-T", role, *curl, f"http://docker{path}")
        return int(output[-3:]), output[:-3]

    def listed(role: str) -> list[str]:
        return [it["Id"] for it in json.loads(request(role, "GET", "/containers/json")[1])]

    eventually("the project's containers", lambda: len(listed("viewer")), 3)
    own = listed("viewer")[0]
    plain = {"Image": BUSYBOX}
    host_root = {**plain, "HostConfig": {"Binds": ["/etc:/host"]}}
    privileged = {**plain, "HostConfig": {"Privileged": True}}
    checks: list[tuple[str, str, str, object, int]] = [
        ("viewer", "GET", f"/containers/{own}/json", None, 200),
        ("viewer", "POST", "/containers/create", plain, 403),
        ("viewer", "POST", f"/containers/{own}/kill", None, 403),
        ("viewer", "POST", f"/containers/{own}/exec", {"Cmd": ["true"]}, 403),
        ("viewer", "GET", f"/containers/{own}/archive?path=/etc/passwd", None, 403),
        ("viewer", "GET", f"/containers/{foreign}/json", None, 404),
        ("viewer", "GET", f"/containers/{foreign}/logs?stdout=1", None, 404),
        ("viewer", "GET", "/secrets/foreign", None, 404),
        ("deployer", "POST", "/containers/create?name=child", plain, 201),
        ("deployer", "POST", "/containers/child/start", None, 204),
        ("deployer", "POST", "/containers/create", host_root, 403),
        ("deployer", "POST", "/containers/create", privileged, 403),
        ("deployer", "DELETE", f"/containers/{foreign}?force=1", None, 404),
        ("admin", "DELETE", f"/containers/{foreign}?force=1", None, 204),
    ]
    for role, method, path, body, expected in checks:
        status, reply = request(role, method, path, body)
        expect(f"{method} {path} {body or ''} as {role} ({reply[:200]})", status, expected)
    outside.cli("secret", "rm", "foreign")
