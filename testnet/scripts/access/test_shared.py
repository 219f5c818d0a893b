"""Commands that change what an admin-only job uses, each beside an allowed control."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from ..common import expect, run
from ..common.hosts import GATEWAY
from ..common.images import busybox_layer, write_images
from ..common.recipes import BUSYBOX_CONFIG
from ..docker.registry import running_registry
from ..frameworks.messages import encode
from ..frameworks.routes import UPGRADES
from ..frameworks.wire import Json, Reply, bearer
from ..kubernetes.kubectl import IDLE, IMAGE, manifest, mounts, template, workload
from .front_ends import Caller, Docker, Jobs, Kubernetes, Workload, claim
from .lab import Lab, connect, expect_error, expect_success, read_reply, request_head

CHANGED = encode(b"changed")


@pytest.fixture(scope="module")
def team(lab: Lab) -> Caller:
    return Caller(lab, "team")


def expect_forbidden(what: str, reply: Reply) -> None:
    expect_error(what, reply, 403, "forbidden")


def check_pair(what: str, attempt: Callable[[str], Reply], status: int = 403) -> None:
    """An ordinary job uses the things named `own`, and an admin-only job those named `guarded`."""
    expect_success(f"the control of {what}", attempt("own"))
    reply = attempt("guarded").expect(what, status)
    if reply.text.startswith('{"error"'):
        expect_forbidden(what, reply)


def start_pair(lab: Lab, suffix: str, flag: str) -> None:
    lab.start(f"team/own-{suffix}", flag.format("own"))
    lab.start(f"team/guarded-{suffix}", flag.format("guarded"), lab.bind_mount)


@pytest.mark.parametrize("kind", ["config", "secret"])
def test_values(lab: Lab, team: Caller, kind: str) -> None:
    for name in ("own", "guarded"):
        lab.cli(kind, "create", f"team/{name}", "-", stdin="original")
    start_pair(lab, kind, f"--{kind}={{}},target=/value")
    path, body = f"/v1/{kind}s", {"data": CHANGED}
    check_pair("an update", lambda name: team.api(f"POST {path}/{name}", body))
    shown = lab.cli("exec", f"team/guarded-{kind}.1", "cat", "/value").stdout
    expect("the value in the admin's job", shown, "original")

    lab.cli("stop", f"team/own-{kind}", f"team/guarded-{kind}")
    check_pair("a removal", lambda name: team.api(f"DELETE {path}/{name}?force=true"))
    lab.cli(kind, "rm", "--force", "team/guarded")
    check_pair("creating it again", lambda name: team.api(f"POST {path}", {"name": name, **body}))
    lab.cli(kind, "rm", "--force", "team/own")
    check_pair("docker create", lambda name: team.docker(kind, "create", name, "-", stdin="new"))


def test_config_in_a_compose_file(lab: Lab, team: Caller) -> None:
    def apply(name: str, content: str = "changed") -> Reply:
        configs = {"value": {"name": f"{name}-inline", "content": content}}
        services = {"main": {"image": IMAGE, "command": ["true"], "configs": ["value"]}}
        text = f"name: {name}\nservices: {json.dumps(services)}\nconfigs: {json.dumps(configs)}"
        return team.api("POST /v1/apply", {"file": text})

    for name in ("own", "guarded"):
        expect_success("the first version", apply(name, "original"))
    start_pair(lab, "inline", "--config={}-inline")
    check_pair("another version", apply)


def test_projects(lab: Lab, team: Caller) -> None:
    main = {"image": IMAGE, "command": ["sh", "-c", IDLE], "restart": "always"}
    for namespace, name, volumes in [
        ("team", "own-project", []),
        ("team", "guarded-project", [f"{lab.host_directory}:/host:ro"]),
        ("default", "foreign-project", []),
    ]:
        text = json.dumps({"services": {"main": main | {"volumes": volumes}}})
        file = lab.cluster.write(name, {"compose.yaml": text}) / "compose.yaml"
        lab.cli("compose", "--file", file, "--namespace", namespace, "up", "-d")
    before = lab.first.items("top", "team/guarded-project-main.1")[0]["pid"]

    listed = team.api("GET /v1/projects").json()["items"]
    expect("listed namespaces", {project["namespace"] for project in listed}, {"team"})
    jobs = [job for node in team.api("GET /v1/impact").json()["items"] for job in node["jobs"]]
    expect("namespaces in the impact", {job["namespace"] for job in jobs}, {"team"})
    foreign = "/v1/projects/default%2Fforeign-project"
    expect_success("an admin's read", lab.api(lab.admin_token, f"GET {foreign}"))
    expect_forbidden("a foreign read", team.api(f"GET {foreign}"))
    expect_forbidden("a foreign stop", team.api(f"POST {foreign}/actions", {"action": "stop"}))

    def apply(name: str) -> Reply:
        text = f"name: {name}-project\nservices: {json.dumps({'main': main | {'user': 'app'}})}"
        return team.api("POST /v1/apply", {"file": text})

    def act(action: str, name: str) -> Reply:
        return team.api(f"POST /v1/projects/{name}-project/actions", {"action": action})

    check_pair("a change", apply)
    for action in ("restart", "pause", "kill", "stop", "down"):
        check_pair(action, partial(act, action))
    after = lab.first.items("top", "team/guarded-project-main.1")[0]["pid"]
    expect("the process of the admin's service", after, before)


def deploy_pair(lab: Lab, kind: str, suffix: str) -> None:
    """Create two Deployments that mount a ConfigMap or Secret of their own name."""
    host_path = {"name": "host", "hostPath": {"path": str(lab.host_directory)}}
    for name, extra in {f"own-{suffix}": [], f"guarded-{suffix}": [host_path]}.items():
        sources = {
            "ConfigMap": {"configMap": {"name": name}},
            "Secret": {"secret": {"secretName": name}},
        }
        volumes = [{"name": "value", **sources[kind]}, *extra]
        container = mounts(*(volume["name"] for volume in volumes))
        pods = template(name, IDLE, container, volumes=volumes)
        deployment = workload("Deployment", pods, strategy={"type": "Recreate"})
        lab.kubectl(lab.admin_token, "team").apply(deployment)


@pytest.mark.parametrize("kind", ["ConfigMap", "Secret"])
def test_kubernetes_values(lab: Lab, team: Caller, kind: str) -> None:
    suffix = f"mounted-{kind.lower()}"

    def value(name: str, data: bytes) -> Json:
        return manifest(kind, f"{name}-{suffix}", data={"key": encode(data)})

    def patch(name: str, key: str) -> Reply:
        change = json.dumps({"data": {key: CHANGED}})
        return team.kubectl("patch", kind, f"{name}-{suffix}", "--type=merge", "-p", change)

    def apply(name: str) -> list[str]:
        """Return the error codes. The route reports those of single objects under status 200."""
        reply = team.api("POST /v1/apply", {"file": json.dumps(value(name, b"applied"))})
        items = [json.loads(reply.text)] if reply.status == 403 else reply.json()["items"]
        return [item["error"]["code"] for item in items if item["error"]]

    expect_success(kind, team.create(value("own", b"original"), value("guarded", b"original")))
    deploy_pair(lab, kind, suffix)
    lab.wait_until_running(f"team/guarded-{suffix}")
    check_pair("changing a key", lambda name: patch(name, "key"))
    check_pair("adding a key", lambda name: patch(name, "added"))
    expect("errors of /v1/apply", (apply("own"), apply("guarded")), ([], ["forbidden"]))
    check_pair("deleting it", lambda name: team.kubectl("delete", kind, f"{name}-{suffix}"))


@pytest.mark.parametrize("kind", ["ConfigMap", "Secret"])
def test_value_that_a_deployment_waits_for(lab: Lab, team: Caller, kind: str) -> None:
    suffix = f"missing-{kind.lower()}"
    deploy_pair(lab, kind, suffix)
    data = {"key": CHANGED}
    check_pair(kind, lambda name: team.create(manifest(kind, f"{name}-{suffix}", data=data)))
    lab.wait_until_running(f"team/own-{suffix}")


def test_largest_secret(lab: Lab, team: Caller) -> None:
    def write(verb: str, data: bytes, name: str) -> Reply:
        secret = manifest("Secret", f"{name}-large", data={"key": encode(data)})
        return team.kubectl(verb, "--validate=false", "-f-", stdin=json.dumps(secret))

    largest = bytes(1 << 20)
    write("create", largest + b"x", "own").expect("one byte too many", 422)
    for name in ("own", "guarded"):
        expect_success(name, write("create", largest, name))
    deploy_pair(lab, "Secret", "large")
    check_pair("changing its last byte", partial(write, "replace", largest[:-1] + b"x"))
    path = "/api/v1/namespaces/team/secrets/own-large"
    read = partial(lab.cluster.kubectl().request, "GET", path)
    assert read(token=team.token).json()["data"] == {"key": encode(largest[:-1] + b"x")}
    assert read(token=lab.create_token("viewer")).json()["data"] == {"key": encode(b"<redacted>")}
    read(token=lab.deployer("other")).expect("another namespace's read", 403)


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet"])
def test_orphans(lab: Lab, team: Caller, kind: str) -> None:
    admin, suffix = lab.kubectl(lab.admin_token, "team"), kind.lower()

    def owner(name: str, container: Json | None = None, **spec: object) -> Json:
        return workload(kind, template(f"{name}-{suffix}", IDLE, container, **spec))

    def orphan(name: str) -> list[str]:
        return ["delete", kind, f"{name}-{suffix}", "--cascade=orphan"]

    host = {"name": "host", "hostPath": {"path": str(lab.host_directory)}}
    admin.apply(owner("own"), owner("guarded", mounts("host"), volumes=[host]))
    [before] = admin.ready_pods(f"guarded-{suffix}", 1)
    check_pair("orphaning", lambda name: team.kubectl(*orphan(name)))
    admin(*orphan("guarded"))
    check_pair("adopting", lambda name: team.create(owner(name)))
    team.kubectl("delete", "pod", before["metadata"]["name"]).expect("deleting the orphan", 403)
    [after] = admin.ready_pods(f"guarded-{suffix}", 1)
    expect("the admin's pod", after["metadata"]["uid"], before["metadata"]["uid"])


def test_volume_commands(lab: Lab, team: Caller) -> None:
    start_pair(lab, "volume", "--volume={}:/data")
    archive = lab.scratch / "volume.tar"
    run("tar", "-C", lab.host_directory, "-cf", archive, ".")

    def call(route: str, body: object = None) -> None:
        check_pair(route, lambda name: team.api(route.format(name), body))

    call("GET /v1/volumes/{}/export")
    # An import needs stopped tasks. The admin can start the job again, so it still counts.
    lab.cli("stop", "team/own-volume", "team/guarded-volume")
    call("POST /v1/volumes/{}/import?replace=true", archive.read_bytes())
    call("POST /v1/volumes/{}/move", {"node": lab.second.name})


@pytest.mark.parametrize("client", ["api", "docker", "kubectl"])
def test_volume_removal(lab: Lab, team: Caller, client: str) -> None:
    if client == "kubectl":
        for name in ("own-kubectl", "guarded-kubectl"):
            expect_success(name, team.create(claim(name)))
    start_pair(lab, client, f"--volume={{}}-{client}:/data")
    lab.cli("stop", f"team/own-{client}", f"team/guarded-{client}")
    lab.cli("rm", f"team/own-{client}")
    commands = {
        "api": lambda name: team.api(f"DELETE /v1/volumes/{name}-api?force=true"),
        "docker": lambda name: team.docker("volume", "rm", "-f", f"{name}-docker"),
        "kubectl": lambda name: team.kubectl("delete", "pvc", f"{name}-kubectl", "--wait=false"),
    }
    # Docker cannot force the removal of a volume that a stopped job uses, whoever asks.
    check_pair("the removal", commands[client], 409 if client == "docker" else 403)
    assert f"team/guarded-{client}" in lab.cluster.volumes()


def test_entering_a_job_whose_volume_an_admin_took_over(lab: Lab, team: Caller) -> None:
    expect_success("the claim", team.create(claim("later")))
    with lab.cluster.cordoned(lab.second):
        for kind, name in {Docker: "container", Jobs: "service", Kubernetes: "pod"}.items():
            expect_success(name, kind(team).submit(name, Workload(volume="later")))
            lab.wait_until_running(f"team/{name}")

    def upgrade(verb: str) -> Reply:
        route = f"GET /v1/tasks/service.1/{verb}"
        with connect(lab.first, lab.first.https) as connection:
            connection.sendall(request_head(route, bearer(team.token) | UPGRADES[verb]))
            return read_reply(connection)

    def statuses() -> dict[str, int]:
        replies = {
            "session": upgrade("session"),
            "terminal": upgrade("terminal"),
            "docker exec": team.docker("exec", "container", "true"),
            "docker cp": team.docker("cp", lab.host_directory / "file", "container:/data"),
            "kubectl exec": team.kubectl("exec", "pod", "--", "true"),
        }
        return {name: reply.status for name, reply in replies.items()}

    before = statuses()
    assert before == {name: 101 if name in UPGRADES else 200 for name in before}
    lab.start("team/backup", "--volume=later:/data", lab.bind_mount)
    during = statuses()
    lab.cli("rm", "-f", "team/backup")
    expect("statuses without the admin's job", statuses(), before)
    # kubectl hides the error of a refused upgrade, so it fails after the upgrade instead.
    refused = dict.fromkeys(before, 403) | {"kubectl exec": 101}
    expect("statuses beside the admin's job", during, refused)


def other_image(name: str) -> Path:
    """Return the archive of an image that differs from `IMAGE` by the variable ORIGIN."""
    config = {**BUSYBOX_CONFIG, "Env": [*BUSYBOX_CONFIG["Env"], "ORIGIN=other"]}
    return write_images(f"access-{name}", {f"{name}:1": ([busybox_layer()], config)})


def image_id(lab: Lab, name: str) -> str:
    return lab.cluster.docker().inspect("image", name)["Id"]


def test_pull_does_not_move_a_tag(lab: Lab, team: Caller) -> None:
    registry = lab.cleanup.enter_context(running_registry(lab.scratch, f"{GATEWAY}:5000"))
    registry.publish(other_image("pulled"), "app", "1")
    name, command = f"{registry.address}/app:1", ["sh", "-c", "echo ${ORIGIN:-admin}"]
    for node in lab.nodes:
        settings = json.dumps({"plain": [registry.address]})
        node.path(node.data / "registries.json").write_text(settings)
    lab.cli("image", "tag", IMAGE, name)

    # The second node has no such tag, and must not get one from the team's job.
    for node in lab.nodes:
        job = {"name": f"pull-{node.name}", "image": name, "pull": "always", "command": command}
        job["constraint"] = [f"node.hostname=={node.name}"]
        expect_success("the team's job", lab.api(team.token, "POST /v1/jobs", job, node))
        node.cli("wait", f"team/{job['name']}")
        expect("the team's image", node.cli("logs", f"team/{job['name']}").stdout, "other\n")
    for node in lab.nodes:
        expect(f"the tag on {node.name}", node.cli("run", name, *command).stdout, "admin\n")


def test_raw_spec_with_another_image_id(lab: Lab, team: Caller) -> None:
    lab.cli("image", "load", "-i", other_image("private"))
    lab.start("team/template", image="private:1")
    spec = team.api("GET /v1/jobs/template").json()["spec"]
    expect_success(
        "the control", team.api("POST /v1/jobs", {"spec": spec | {"name": "same"}, "key": "a"})
    )
    renamed = json.loads(json.dumps(spec).replace("private:1", IMAGE)) | {"name": "renamed"}
    expect_forbidden("/v1/jobs", team.api("POST /v1/jobs", {"spec": renamed, "key": "b"}))
    expect_forbidden("/v1/apply", team.api("POST /v1/apply", {"specs": [renamed]}))
    generation = team.api("GET /v1/jobs/same").json()["generation"]
    change = {"spec": renamed | {"name": "same"}, "over": generation}
    expect_forbidden("an update", team.api("POST /v1/jobs/same/update", change))


@pytest.mark.parametrize("verb", ["tag", "load", "import"])
def test_image_name_of_an_admin_only_job(lab: Lab, verb: str) -> None:
    own, guarded = f"own-{verb}", f"guarded-{verb}"
    lab.cli("image", "load", "-i", other_image("source"))
    for name, flags in {own: [], guarded: [lab.bind_mount]}.items():
        lab.cli("image", "tag", IMAGE, f"{name}:1")
        lab.start(f"default/{name}", *flags, image=f"{name}:1")

    def overwrite(name: str) -> Reply:
        route = f"POST /v1/images/{verb}"
        if verb == "tag":
            return lab.api(lab.token, f"{route}?name=source:1&to={name}:1")
        if verb == "load":
            return lab.api(lab.token, route, other_image(name).read_bytes())
        return lab.api(lab.token, f"{route}?name={name}:1", busybox_layer().read_bytes())

    original = image_id(lab, IMAGE)
    expect_success("the control", overwrite(own))
    assert image_id(lab, f"{own}:1") != original
    reply = overwrite(guarded)
    expect("the admin's image", image_id(lab, f"{guarded}:1"), original)
    if verb == "load":
        # The names are in the archive, so the refusal ends a progress stream with status 200.
        assert '"code":"forbidden"' in reply.text.splitlines()[-1]
    else:
        expect_forbidden(verb, reply)
