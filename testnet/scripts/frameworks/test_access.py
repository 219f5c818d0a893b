"""Tokens, roles and namespaces on the TCP listeners."""

import json
import re
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ..common import Failure, expect, image_archive, run, wait_until
from ..common.command import Result
from ..common.hosts import wait_for_members
from .framework import Raw
from .mesos import IMAGE, Mesos, Node
from .messages import docker, encode, sandbox, task, value
from .routes import CALLERS, LOCAL_ROUTES, ROUTES, UPGRADES
from .wire import SCHEDULER, TIMEOUT, Headers, Json, Reply, bearer, request

APP = {"id": "/access", "cmd": "sleep 1000", "instances": 0}


def subscribe(node: Node, headers: Headers, **info: object) -> Reply:
    """Subscribe and disconnect. Without a failover timeout, that removes the framework."""
    subscribe = {"framework_info": {"user": "root", "name": "access", **info}}
    call = {"type": "SUBSCRIBE", "framework_id": info.get("id"), "subscribe": subscribe}
    return request(node.mesos, "POST", SCHEDULER, call, headers)


def https(node: Node, method: str, path: str, token: str | None, body: object = None) -> Reply:
    tls = ssl.create_default_context(cafile=node.path(node.data / "http-cert.pem"))
    upgrade = UPGRADES.get(path.partition("?")[0].rpartition("/")[2], {})
    return request(node.https, method, path, body, bearer(token) | upgrade, tls)


def call_route(node: Node, route: str, token: str | None, name: str, job: Json) -> Reply:
    """Call a route of the table with `name` in place of each name. `job` is any job's details."""
    entry = ROUTES[route]
    method, path = route.split()
    path = path.replace("{verb}", "stats" if method == "GET" else "resume")
    path = path.replace("{rollout}", "0")
    path = re.sub(r"\{\w+\}", name.replace("/", "%2F"), path) + entry.query
    body = entry.body(job) if callable(entry.body) else entry.body
    return https(node, method, path, token, body)


def for_each_route(check: Callable[[str], None]) -> None:
    """A request for an unknown job waits briefly for replication, so those run concurrently."""
    slow = [route for route in ROUTES if re.search(r"\{(job|task)\}", route)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(check, slow))
    for route in ROUTES:
        if route not in slow:
            check(route)


def start_job(mesos: Mesos, node: Node, name: str, *arguments: str) -> Json:
    node.cli("run", "-d", "--name", name, *arguments, "sleep", "1000")
    mesos.cleanup.callback(node.cli, "rm", "-f", name)
    wait_until(f"{name} to run", lambda: node.running_on(name), TIMEOUT)
    return dict(https(node, "GET", f"/v1/jobs/{name}", mesos.admin_token).json())


def expect_none(problems: list[str]) -> None:
    if problems:
        raise Failure("\n  ".join(problems))


def test_listeners_need_a_token(mesos: Mesos) -> None:
    anonymous, node = mesos.nodes[0], mesos.nodes[2]
    listeners = {"http": node.https, "mesos": node.mesos, "marathon": node.marathon, "zk": node.zk}
    expect("listeners", node.json("status")["listeners"], listeners)
    for peer in (anonymous, node):
        warns = "--allow-anonymous" in str(peer.json("status").get("warnings"))
        expect(f"{peer.name} warns of anonymous access", warns, peer is anonymous)
    basic = {"Authorization": "Basic " + encode(f"anyone:{mesos.token}".encode())}
    cases: list[tuple[str, Node, Headers, int]] = [
        ("no token", node, {}, 401),
        ("a wrong token", node, bearer("wrong"), 401),
        ("malformed Basic credentials", node, {"Authorization": "Basic !"}, 401),
        ("Bearer", node, bearer(mesos.token), 200),
        ("Basic", node, basic, 200),
        ("--allow-anonymous", anonymous, {}, 200),
    ]
    for name, peer, headers, status in cases:
        subscribe(peer, headers).expect(f"SUBSCRIBE with {name}", status)
        request(peer.mesos, "GET", "/state", None, headers).expect(f"/state with {name}", status)
        request(peer.marathon, "GET", "/v2/apps", None, headers).expect(f"apps, {name}", status)
    https(node, "GET", "/v1/jobs", mesos.token).expect("/v1 with a token", 200)
    https(anonymous, "GET", "/v1/jobs", None).expect("/v1 despite --allow-anonymous", 401)


def test_viewer_cannot_write(mesos: Mesos) -> None:
    node, token = mesos.nodes[1], mesos.create_token("viewer")
    viewer = bearer(token)
    request(node.marathon, "GET", "/v2/apps", None, viewer).expect("listing apps", 200)
    https(node, "GET", "/v1/jobs", token).expect("listing jobs", 200)
    subscribe(node, viewer).expect("SUBSCRIBE", 403)
    request(node.marathon, "POST", "/v2/apps", APP, viewer).expect("creating an app", 403)
    job = {"exec": True, "command": ["true"]}
    https(node, "POST", "/v1/jobs", token, job).expect("submitting a job", 403)

    node.cli("secret", "create", "hidden", "-", stdin="plaintext")
    mesos.cleanup.callback(node.cli, "secret", "rm", "hidden")
    shown = https(node, "GET", "/v1/secrets/hidden", token).expect("the secret", 200).text
    expect("the value is shown", "plaintext" in shown or encode(b"plaintext") in shown, False)

    framework = Raw(mesos, node)
    teardown = {"type": "TEARDOWN", "framework_id": value(framework.id)}
    headers = framework.subscription.headers | viewer
    request(node.mesos, "POST", SCHEDULER, teardown, headers).expect("TEARDOWN", 403)


def test_only_admins_mount_host_paths(mesos: Mesos) -> None:
    node = mesos.nodes[1]
    shared = mesos.scratch / "shared"
    shared.mkdir()
    volumes = [{"mode": "RO", "container_path": "/shared", "host_path": str(shared)}]
    deployer = Raw(mesos, node)
    deployer.launch(
        node,
        task("mount", "true", container={**docker(IMAGE), "volumes": volumes}),
        task("privileged", "true", container=docker(IMAGE, privileged=True)),
    )
    for task_id in ("mount", "privileged"):
        message = deployer.status(task_id, "TASK_ERROR")["message"]
        expect(f"{message!r} names the role", "admin" in message, True)

    admin = Raw(mesos, node, mesos.admin_token)
    admin.launch(node, task("mount", container={**docker(IMAGE), "volumes": volumes}))
    admin.status("mount", "TASK_RUNNING")
    reply = subscribe(node, bearer(mesos.token), id=value(admin.id))
    reply.expect("a deployer's takeover of a framework with a host mount", 403)

    volume = {"mode": "RO", "containerPath": "/shared", "hostPath": str(shared)}
    app: Json = {**APP, "container": {**docker(IMAGE), "volumes": [volume]}}
    deployer_headers, admin_headers = bearer(mesos.token), bearer(mesos.admin_token)
    request(node.marathon, "POST", "/v2/apps", app, deployer_headers).expect("a deployer", 403)
    request(node.marathon, "POST", "/v2/apps", app, admin_headers).expect("an admin", 201)
    request(node.marathon, "DELETE", "/v2/apps/access?force=true", None, admin_headers).json()


def test_namespaces_are_separate(mesos: Mesos) -> None:
    node = mesos.nodes[2]
    red = mesos.create_token("deployer", "--namespace", "red")
    blue = bearer(mesos.create_token("deployer", "--namespace", "blue"))
    framework = Raw(mesos, node, red)
    framework.launch(node, task("private"))
    status = framework.status("private", "TASK_RUNNING")
    job = framework.native_task("private")["job"]
    expect("namespace", https(node, "GET", f"/v1/jobs/{job}", red).json()["namespace"], "red")

    subscribe(node, blue, id=value(framework.id)).expect("taking over the framework", 403)
    state = request(node.mesos, "GET", "/state", None, blue).json()
    expect("frameworks in /state", state["frameworks"], [])
    stdout = f"/files/read?offset=0&path={sandbox(framework.id, status)}/stdout"
    request(node.mesos, "GET", stdout, None, bearer(red)).expect("the owner's read", 200)
    if (reply := request(node.mesos, "GET", stdout, None, blue)).status not in (403, 404):
        raise Failure(f"another namespace reads the sandbox: {reply}")
    framework.call("REVIVE")


def test_revoked_token(mesos: Mesos) -> None:
    node, token = mesos.nodes[2], mesos.create_token("deployer", "--name", "doomed")
    framework = Raw(mesos, node, token)
    tokens = mesos.nodes[0].items("token", "ls")
    expect("the listing has the secret", token in str(tokens), False)
    mesos.cli("token", "revoke", next(it["id"] for it in tokens if it.get("name") == "doomed"))
    wait_until("401", lambda: framework.send("REVIVE").expect("REVIVE", 401), TIMEOUT)
    framework.inbox.wait("the end of the stream", lambda: framework.inbox.ended)


def test_token_expires(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    lasting = mesos.create_token("viewer", "--ttl", "1h")
    brief = node.cli("token", "create", "-q", "--role", "viewer", "--ttl", "1s").stdout.strip()
    expect("length of the token", len(brief), len(lasting))

    def refused() -> list[Reply]:
        return [https(it, "GET", "/v1/jobs", brief).expect("/v1", 401) for it in mesos.nodes]

    wait_until("the token to expire", refused, TIMEOUT)
    for peer in mesos.nodes:
        https(peer, "GET", "/v1/jobs", lasting).expect("a token that has not expired", 200)
    for file in node.path(node.data).glob("**/*"):
        if file.is_file() and file.stat().st_size < 64 << 20 and "images" not in file.parts:
            expect(f"{file.name} has the token", lasting.encode() in file.read_bytes(), False)


def test_every_route_and_role(mesos: Mesos) -> None:
    """The requests name things that do not exist, so that permitted ones change little."""
    node = mesos.nodes[2]
    paths = https(node, "GET", "/v1/openapi.json", mesos.token).json()["paths"]
    served = {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods}
    expect("served routes that need a line in routes.py", served - set(ROUTES), set())
    expect("lines in routes.py whose route is not served", set(ROUTES) - served, set())
    tokens = {
        "viewer": mesos.create_token("viewer"),
        "namespaced viewer": mesos.create_token("viewer", "--namespace", "table"),
        "deployer": mesos.token,
        "namespaced deployer": mesos.create_token("deployer", "--namespace", "table"),
        "admin": mesos.admin_token,
    }
    job = start_job(mesos, node, "template", "--exec")
    node.cli("stop", "template")

    problems = []
    for route in LOCAL_ROUTES:
        method, path = route.split()
        reply = https(node, method, path, mesos.admin_token)
        if reply.status != 404 or "no_such_route" not in reply.text:
            problems.append(f"{route} is served: {reply}")

    def check(route: str) -> None:
        name = "missing.invalid" if "/registries/" in route else "missing"
        for caller in CALLERS:
            if caller == "admin" and route in ("POST /v1/down", "POST /v1/cluster/stop"):
                continue
            reply = call_route(node, route, tokens.get(caller), name, job)
            if caller in ROUTES[route].callers:
                correct = reply.status not in (401, 403, 405, 500)
            else:
                correct = reply.status == (403 if caller in tokens else 401)
            if not correct:
                problems.append(f"{route} as {caller}: {reply.status} {reply.text[:200]}")

    for_each_route(check)
    expect_none(problems)

    pid = node.read("status")["pid"]
    call_route(node, "POST /v1/down", mesos.admin_token, "", job).expect("an admin's down", 200)
    wait_until("the agent to exit", lambda: not node.path(Path(f"/proc/{pid}")).exists())
    node.up()
    wait_for_members(mesos.nodes)


def test_routes_keep_to_the_namespace(mesos: Mesos) -> None:
    """Each route that takes a name is called with one that exists in another namespace."""
    node, token = mesos.nodes[1], mesos.create_token("deployer", "--namespace", "outsider")
    job = start_job(mesos, node, "private", "--exec")
    for kind in ("volume", "network"):
        node.cli(kind, "create", "private")
        mesos.cleanup.callback(node.cli, kind, "rm", "private")
    for kind in ("secret", "config"):
        node.cli(kind, "create", "private", "-", stdin="value")
        mesos.cleanup.callback(node.cli, kind, "rm", "private")

    problems = []

    def check(route: str) -> None:
        if re.search(r"/(jobs|tasks|volumes|networks|secrets|configs)/\{", route):
            for name in ("private", "default/private", job["id"]):
                reply = call_route(node, route, token, name, job)
                # An import creates a volume in the caller's own namespace from a valid archive.
                if reply.status not in (403, 404) and not (
                    route.endswith("import") and "/" not in name
                ):
                    problems.append(f"{route} of {name}: {reply.status} {reply.text[:200]}")
        elif route.startswith("GET") and "{" not in route:
            reply = call_route(node, route, token, "", job)
            if route != "GET /v1/openapi.json" and re.search(r"\bprivate\b", reply.text):
                problems.append(f"{route} lists it: {reply.text[:200]}")

    for_each_route(check)
    expect_none(problems)
    expect("nodes of the job", len(node.running_on("private")), 1)


def test_only_admins_submit_jobs_with_host_access(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    options: list[Json] = [
        {"image": IMAGE, "volume": [f"{mesos.clients.programs}:/in:ro"]},
        {"image": IMAGE, "device": ["/dev/zero:/dev/other"]},
        {"image": IMAGE, "trust": ["all-calls"]},
        {"image": IMAGE, "privileged": True},
        {"exec": True, "user": "root"},
    ]
    for fields in options:
        job = {"command": ["true"], **fields}
        https(node, "POST", "/v1/jobs", mesos.token, job).expect(f"submitting {job}", 403)
        jobs = {"jobs": {"host": job}}
        https(node, "POST", "/v1/apply", mesos.token, jobs).expect(f"applying {job}", 403)
        reply = https(node, "POST", "/v1/apply?check=true", mesos.admin_token, jobs)
        reply.expect(f"an admin's {job}", 200)


def test_only_admins_control_jobs_with_host_access(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    flags = [f"--volume={mesos.clients.programs}:/in:ro", "--stop-timeout=0", IMAGE]
    start_job(mesos, node, "batch", *flags)
    start_job(mesos, node, "service", "--replicas=2", *flags)
    # A rollback needs an earlier version.
    node.cli("update", "-d", "service", "-e", "A=1")
    job = https(node, "GET", "/v1/jobs/service", mesos.admin_token).json()
    problems = []
    for route, entry in ROUTES.items():
        if re.search(r"\{(job|task)\}", route) and "viewer" not in entry.callers:
            name = "batch" if re.search("task|dispatch", route) else "service"
            reply = call_route(node, route, mesos.token, name, job)
            if reply.status != 403:
                problems.append(f"{route}: {reply.status} {reply.text[:200]}")
    expect_none(problems)


def test_changes_name_their_author(mesos: Mesos) -> None:
    node, token = mesos.nodes[1], mesos.create_token("admin", "--name", "alice")
    author = https(node, "GET", "/v1/whoami", token).json()["name"]
    expect(f"{author} has the token's name", author.endswith(":alice"), True)

    def recorded() -> list[str]:
        lines = https(node, "GET", "/v1/events", token).text.splitlines()
        events = [json.loads(it.removeprefix("data:")) for it in lines if it.startswith("data:")]
        return [it["target"] for it in events if it["event"] == "changed" and it["actor"] == author]

    problems = []

    def change(method: str, path: str, body: object = None) -> Json:
        before = len(recorded())
        reply = https(node, method, path, token, body)
        expect(f"{method} {path} succeeds: {reply}", reply.status in (200, 202), True)
        if len(recorded()) == before:
            problems.append(f"{method} {path} was not recorded")
        return dict(json.loads(reply.text))

    change("POST", "/v1/jobs", {"name": "audited", "exec": True, "command": ["sleep", "1000"]})
    expect("targets", recorded(), ["audited"])
    change("POST", "/v1/jobs/audited/stop?wait=true")
    change("DELETE", "/v1/jobs/audited")
    change("POST", "/v1/secrets", {"name": "audited", "data": encode(b"value")})
    change("DELETE", "/v1/secrets/audited")
    change("POST", "/v1/volumes", {"name": "audited", "node": node.name})
    change("DELETE", "/v1/volumes/audited")
    change("POST", "/v1/networks", {"name": "audited"})
    change("DELETE", "/v1/networks/audited")
    change("POST", "/v1/quotas/audited", {})
    change("POST", "/v1/namespaces/audited", {})
    change("POST", "/v1/weights", {"role": "audited", "weight": 1})
    created = change("POST", "/v1/tokens", {"role": "viewer"})
    change("DELETE", f"/v1/tokens/{created['id']}")
    created = change("POST", "/v1/invitations", {"role": "member", "ttl_s": 60, "uses": 1})
    change("DELETE", f"/v1/invitations/{created['id']}")
    node.cli("image", "load", "-i", image_archive("busybox"))
    change("POST", f"/v1/images/tag?name={IMAGE}&to=audited:1")
    change("DELETE", "/v1/images?name=audited:1")

    request(node.marathon, "POST", "/v2/apps", APP, bearer(token)).expect("creating an app", 201)
    request(node.marathon, "DELETE", "/v2/apps/access?force=true", None, bearer(token)).json()
    expect("changes of the app", recorded().count("access"), 2)
    expect(f"the framework in {recorded()}", Raw(mesos, node, token).id in recorded(), True)
    expect_none(problems)


# After `down`, the others would wait for the node if the next test cut it off at once.
@pytest.mark.destroys_cluster
def test_supplied_certificate(mesos: Mesos) -> None:
    node = mesos.nodes[2]
    generated = [node.data / "http-cert.pem", node.data / "http-key.pem"]
    chain, key = mesos.scratch / "chain.pem", mesos.scratch / "key.pem"
    subject = ["-subj", "/CN=supplied", "-addext", f"subjectAltName=IP:{node.address}"]
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-noenc",
        *subject,
        "-keyout",
        key,
        "-out",
        chain,
    )

    def start(chain: Path, key: Path) -> Result:
        node.cli("down", check=False)
        flags = [*node.flags, f"--http-cert={chain}", f"--http-key={key}"]
        return node.cli("up", "--name", node.name, "--mdns=false", *flags, check=False)

    # The agent saves its flags, so the generated files must be named to get them back.
    mesos.cleanup.callback(wait_for_members, mesos.nodes)
    mesos.cleanup.callback(start, *generated)
    refused = start(chain, generated[1])
    expect(f"a wrong key is refused: {refused.stderr}", str(chain) in refused.stderr, True)
    expect("exit code with a wrong key", refused.returncode != 0, True)
    expect("exit code", start(chain, key).returncode, 0)
    tls = ssl.create_default_context(cafile=chain)
    request(node.https, "GET", "/v1/jobs", None, bearer(mesos.token), tls).expect("/v1", 200)
