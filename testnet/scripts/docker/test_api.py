"""Version negotiation, invalid requests and the endpoints that Starling does not serve."""

import json
import stat
from urllib.parse import quote

import pytest

from ..cluster import Cluster
from ..common import expect
from .client import Client
from .steps import BUSYBOX, clients

pytestmark = pytest.mark.breadth

UNSUPPORTED = [
    ("GET", "/containers/idle/export"),
    ("GET", "/containers/idle/checkpoints"),
    ("GET", "/images/search?term=busybox"),
    ("POST", "/plugins/pull?remote=nosuch"),
    ("POST", "/session"),
    ("POST", "/grpc"),
]


def expect_error(client: Client, status: int, method: str, path: str, body: str = "") -> None:
    actual, reply = client.request(method, path, body)
    expect(f"status of {method} {path} {body} ({reply})", actual, status)
    expect(f"{method} {path} has a message", bool(reply and reply.get("message")), True)


def test_version_and_info(cluster: Cluster) -> None:
    client = clients(cluster)[1]
    [info] = client.rows("info")
    expect("node and cluster size", (info["Name"], info["Swarm"]["Nodes"]), ("n2", 3))
    server = client.rows("version")[0]["Server"]
    for version in (server["MinAPIVersion"], server["ApiVersion"]):
        expect(f"API {version}", client.request("GET", f"/v{version}/containers/json"), (200, []))
    expect_error(client, 400, "GET", "/v9.99/containers/json")
    expect("access for other users", client.socket.stat().st_mode & stat.S_IRWXO, 0)


def test_unsupported_requests(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    client.cli("create", "--name", "idle", BUSYBOX)
    for method, path in UNSUPPORTED:
        expect_error(client, 501, method, path)
    for option in ("--security-opt=apparmor=custom", "--volume-driver=nfs", "--runtime=kata"):
        result = client.cli("run", "--rm", "-v", "/data", option, BUSYBOX, "true", check=False)
        expect(f"{option} is refused or warned about", result.stderr != "", True)


def test_invalid_requests(cluster: Cluster) -> None:
    client = clients(cluster)[0]
    valid = json.dumps({"Image": BUSYBOX})
    for body in ("{", "[]", '{"Image": 1}', "{}"):
        expect_error(client, 400, "POST", "/containers/create", body)
    expect_error(client, 400, "POST", "/containers/create?name=a/b", valid)
    expect_error(client, 400, "GET", "/containers/json?filters=%7B")
    expect_error(client, 400, "GET", "/containers/json?filters=" + quote('{"nosuch":["a"]}'))
    expect_error(client, 404, "POST", "/containers/create", '{"Image": "nosuch"}')
    for path in ("containers/x1/json", "images/x1/json", "exec/x1/json", "networks/x1"):
        expect_error(client, 404, "GET", f"/{path}")
    for kind in ("volumes", "services", "tasks", "nodes", "secrets", "configs"):
        expect_error(client, 404, "GET", f"/{kind}/x1")
    expect("create", client.request("POST", "/containers/create?name=idle", valid)[0], 201)
    expect_error(client, 409, "POST", "/containers/create?name=idle", valid)
    expect_error(client, 409, "POST", "/containers/idle/exec", '{"Cmd": ["true"]}')
    expect_error(client, 409, "POST", "/containers/idle/kill")
    expect("stopping it", client.request("POST", "/containers/idle/stop")[0], 304)
