"""Marathon's REST API, through the PyPI client."""

import pytest

from ...common import Failure, expect, wait_until
from ..framework import Inbox
from ..mesos import EXAMPLES, IMAGE, Mesos
from ..messages import FOREVER
from ..wire import TIMEOUT, Json, bearer, request
from .client import FAST_CHECK, HTTP_CHECK, SERVER, Marathon, pages, task_ids

pytestmark = pytest.mark.breadth

NOWHERE = [["rack", "CLUSTER", "nowhere"]]


def test_server_information(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[2])
    client = marathon.client
    expect("ping", client.ping().strip(), b"pong")
    expect("name", client.get_info().name, "marathon")
    expect("leader", client.get_leader(), {"leader": mesos.nodes[2].marathon})
    by_token = marathon.library.MarathonClient(client.servers, auth_token=mesos.token)
    expect("apps", by_token.list_apps(), [])


def test_plain_command(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[2])
    client = marathon.client
    created = marathon.create(
        "/shop/web",
        cmd=f'TEXT="$MARATHON_APP_ID $HOST $PORT $PORT0 $PORT1 $PORTS $OWN"; {SERVER}',
        instances=2,
        env={"OWN": "own"},
        labels={"tier": "front"},
        portDefinitions=[{"port": 0, "name": "http"}, {"port": 0}],
    )
    expect("reply", (created.id, len(created.deployments)), ("/shop/web", 1))
    app = marathon.deployed("/shop/web", 2)
    expect("definition", (app.cpus, app.mem, app.labels), (0.2, 32, {"tier": "front"}))
    expected = [
        "/shop/web {0} {1} {1} {2} {1},{2} own".format(task.host, *task.ports) for task in app.tasks
    ]
    expect("environment", pages(app), expected)
    expect("all tasks", {task.id for task in client.list_tasks()}, task_ids(app))
    expect("tasks of the app", {task.id for task in client.list_tasks(app.id)}, task_ids(app))
    expect("apps by label", [it.id for it in client.list_apps(label="tier==front")], [app.id])
    expect("apps by another label", client.list_apps(label="tier==back"), [])
    wait_until("native tasks", lambda: len(mesos.tasks("marathon.id=/shop/web")) == 2, TIMEOUT)
    other = Marathon(mesos, mesos.nodes[0])
    expect("tasks at another peer", task_ids(other.deployed(app.id, 2)), task_ids(app))

    marathon.expect_error(409, lambda: marathon.create("/shop/web"))
    client.delete_app(app.id)
    marathon.expect_error(404, lambda: client.get_app(app.id))
    wait_until("the other peer to drop the app", lambda: not other.app_ids(), TIMEOUT)
    marathon.create("/shop/web")
    marathon.deployed("/shop/web", 1)


def test_docker(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[1])
    server = "echo $TEXT >/tmp/index.html; trap exit TERM; httpd -p 80 -h /tmp; sleep 1000 & wait"
    mappings = [{"containerPort": 80, "hostPort": 0}]
    marathon.create(
        "/old",
        cmd=server,
        env={"TEXT": "old"},
        container={"docker": {"image": IMAGE, "network": "BRIDGE", "portMappings": mappings}},
        healthChecks=[HTTP_CHECK],
    )
    marathon.create(
        "/new",
        cmd=None,
        args=["sh", "-c", server],
        env={"TEXT": "new"},
        networks=[{"mode": "container/bridge"}],
        container={"docker": {"image": IMAGE}, "portMappings": mappings},
    )
    for name in ("old", "new"):
        app = marathon.deployed(f"/{name}", 1)
        expect("image", app.container.docker.image, IMAGE)
        expect("page", pages(app), [name])


def test_scale_kill_and_restart(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    client = marathon.client
    marathon.create("/scaled")
    first = task_ids(marathon.deployed("/scaled", 1))
    expect("reply", set(client.scale_app("/scaled", delta=2)), {"deploymentId", "version"})
    three = task_ids(marathon.deployed("/scaled", 3))
    expect("scaling keeps tasks", first < three, True)

    victim = min(three)
    expect("killed task", client.kill_task("/scaled", victim).id, victim)
    wait_until("a replacement", lambda: victim not in task_ids(marathon.deployed("/scaled", 3)))
    replaced = task_ids(marathon.deployed("/scaled", 3))
    expect("tasks kept", replaced & three, three - {victim})

    victim = min(replaced)
    client.kill_task("/scaled", victim, scale=True)
    two = task_ids(marathon.deployed("/scaled", 2))
    expect("remaining tasks", two, replaced - {victim})

    client.restart_app("/scaled")
    expect("tasks kept by a restart", task_ids(marathon.deployed("/scaled", 2)) & two, set())
    client.scale_app("/scaled", instances=0)
    marathon.deployed("/scaled", 0)
    client.scale_app("/scaled", instances=1)
    marathon.deployed("/scaled", 1)


def test_update_versions_and_rollback(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[1])
    client = marathon.client
    first = marathon.create(
        "/web",
        cmd=SERVER,
        instances=2,
        env={"TEXT": "one"},
        portDefinitions=[{"port": 0}],
        upgradeStrategy={"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0},
    ).version
    marathon.deployed("/web", 2)
    second = marathon.update("/web", env={"TEXT": "two"})["version"]
    app = marathon.deployed("/web", 2)
    expect("pages", pages(app), ["two"] * 2)
    expect("versions", {app.version, *(task.version for task in app.tasks)}, {second})
    expect("strategy", app.upgrade_strategy.minimum_health_capacity, 0.5)
    expect("history", client.list_versions("/web"), [second, first])
    expect("old definition", client.get_version("/web", first).env, {"TEXT": "one"})

    client.rollback_app("/web", first)
    expect("pages after the rollback", pages(marathon.deployed("/web", 2)), ["one"] * 2)
    marathon.expect_error(404, lambda: client.get_version("/web", "2001-01-01T00:00:00.000Z"))


def test_deployments_and_queue(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    client = marathon.client
    stuck = marathon.create("/stuck", instances=2, constraints=NOWHERE).deployments[0].id
    deployments = [(it.id, it.affected_apps) for it in client.list_deployments()]
    expect("deployments", deployments, [(stuck, ["/stuck"])])
    expect("queue", [(it.app.id, it.count) for it in client.list_queue()], [("/stuck", 2)])
    client.reset_delay("/stuck")

    east = [["rack", "CLUSTER", "east"]]
    marathon.expect_error(409, lambda: marathon.update("/stuck", constraints=east))
    marathon.update("/stuck", force=True, constraints=east)
    marathon.deployed("/stuck", 2)
    expect("queue and deployments", (client.list_queue(), client.list_deployments()), ([], []))

    failing = {"protocol": "COMMAND", "command": "false", **FAST_CHECK}
    bad = marathon.update("/stuck", healthChecks=[failing])["deploymentId"]
    expect("deployments", [it.id for it in client.list_deployments()], [bad])
    client.delete_deployment(bad)
    expect("checks after the rollback", marathon.deployed("/stuck", 2).health_checks, [])
    marathon.expect_error(404, lambda: client.delete_deployment(bad))


def test_constraints(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    first, second, third = (node.address for node in mesos.nodes)
    unique = ["hostname", "UNIQUE"]
    cases = {
        "/unique": ([unique], [first, second, third]),
        "/cluster": ([["rack", "CLUSTER", "Zürich"]], [second, second]),
        "/host": ([["hostname", "CLUSTER", third]], [third, third]),
        "/like": ([["rack", "LIKE", "east"], unique], [first, third]),
        "/unlike": ([["rack", "UNLIKE", "east"]], [second, second]),
        "/max-per": ([["hostname", "MAX_PER", "2"]], [first, second, third] * 2),
    }
    for app_id, (constraints, hosts) in cases.items():
        marathon.create(app_id, instances=len(hosts), constraints=constraints)
    marathon.create("/group-by", instances=4, constraints=[["rack", "GROUP_BY"]])
    for app_id, (_, hosts) in cases.items():
        placed = [task.host for task in marathon.deployed(app_id, len(hosts)).tasks]
        expect(f"hosts of {app_id}", sorted(placed), sorted(hosts))
    placed = [task.host for task in marathon.deployed("/group-by", 4).tasks]
    expect("tasks in the smaller rack", placed.count(second), 2)


def test_constraints_with_regular_expressions(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    first, second, third = (node.address for node in mesos.nodes)
    cases = {
        "/like": (["rack", "LIKE", "(ea|we)s.+"], {first, third}),
        "/unlike": (["rack", "UNLIKE", "e[a-z]{3}"], {second}),
        "/whole-value": (["rack", "LIKE", "eas|ast|Z.rich"], {second}),
        "/name": (["hostname", "LIKE", "n[23]"], {second, third}),
        "/address": (["hostname", "UNLIKE", r"192\.0\.2\.[12]"], {third}),
    }
    for app_id, (constraint, _) in cases.items():
        marathon.create(app_id, instances=3, constraints=[constraint])
    for app_id, (_, hosts) in cases.items():
        placed = {task.host for task in marathon.deployed(app_id, 3).tasks}
        expect(f"excluded hosts that run {app_id}", placed - hosts, set())


def test_health_checks(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    broken = mesos.scratch / "broken"
    checks = {
        "/http": HTTP_CHECK,
        "/tcp": {"protocol": "MESOS_TCP", "portIndex": 0, **FAST_CHECK},
        "/command": {"protocol": "COMMAND", "command": f"test ! -e {broken}", **FAST_CHECK},
    }
    for app_id, check in checks.items():
        check = {**check, "maxConsecutiveFailures": 1}
        marathon.create(app_id, cmd=SERVER, portDefinitions=[{"port": 0}], healthChecks=[check])
    for app_id in checks:
        app = marathon.deployed(app_id, 1)
        expect("healthy and unhealthy", (app.tasks_healthy, app.tasks_unhealthy), (1, 0))
        expect("results", [it.alive for it in app.tasks[0].health_check_results], [True])

    healthy = task_ids(marathon.deployed("/command", 1))
    broken.touch()
    wait_until("a replacement", lambda: task_ids(marathon.deployed("/command", 1)) != healthy)


def test_groups_with_dependencies(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[1])
    client = marathon.client
    ready = mesos.scratch / "ready"
    base = {"cpus": 0.2, "mem": 32, "instances": 1}
    check = {"protocol": "COMMAND", "command": f"test -e {ready}", **FAST_CHECK}
    database = {"id": "db", "cmd": FOREVER, "healthChecks": [check], **base}
    web = {"id": "web", "cmd": FOREVER, **base}
    groups = [
        {"id": "front", "dependencies": ["/store/back"], "apps": [web]},
        {"id": "back", "apps": [database]},
    ]
    group = marathon.library.client.MarathonGroup.from_json({"id": "/store", "groups": groups})
    expect("reply", set(client.create_group(group)), {"deploymentId", "version"})
    expect("apps", marathon.app_ids(), ["/store/back/db", "/store/front/web"])
    wait_until("the database", lambda: client.get_app("/store/back/db").tasks_running, TIMEOUT)
    # An independent app that was created later shows that the web app had time to start.
    marathon.create("/independent")
    marathon.deployed("/independent", 1)
    expect("tasks before the dependency is healthy", client.list_tasks("/store/front/web"), [])
    ready.touch()
    marathon.deployed("/store/front/web", 1)
    marathon.deployed("/store/back/db", 1)

    expect("groups", [it.id for it in client.list_groups()], ["/store"])
    tree = {it.id: [app.id for app in it.apps] for it in client.get_group("/store").groups}
    expect("tree", tree, {"/store/back": ["/store/back/db"], "/store/front": ["/store/front/web"]})
    dry_run = "/v2/groups/store?dryRun=true&force=true"
    reply = request(mesos.nodes[1].marathon, "PUT", dry_run, {"groups": []}, bearer(mesos.token))
    expect("apps after a dry run", len(marathon.app_ids()), 3)
    expect(f"{reply} names the parameter", "dryRun" in reply.expect("dryRun", 400).text, True)
    client.scale_group("/store/front", 2)
    marathon.deployed("/store/front/web", 2)
    client.delete_group("/store", force=True)
    expect("apps after the deletion", marathon.app_ids(), ["/independent"])
    marathon.expect_error(404, lambda: client.get_group("/store"))


def test_events(mesos: Mesos) -> None:
    listener, marathon = Marathon(mesos, mesos.nodes[2]), Marathon(mesos, mesos.nodes[0])
    stream = listener.client.event_stream()
    inbox = Inbox({"type": it.event_type, it.event_type: vars(it)} for it in stream)

    def seen(kind: str, **fields: object) -> None:
        def matching() -> bool:
            return any(fields.items() <= event.items() for event in inbox.all(kind))

        inbox.wait(f"{kind} with {fields}", matching)

    seen("event_stream_attached")
    check = {"protocol": "COMMAND", "command": "true", **FAST_CHECK}
    deployment = marathon.create("/watched", healthChecks=[check]).deployments[0].id
    task = marathon.deployed("/watched", 1).tasks[0]
    seen("status_update_event", task_id=task.id, task_status="TASK_RUNNING", host=task.host)
    seen("health_status_changed_event", app_id="/watched", alive=True)
    seen("deployment_success", id=deployment)
    marathon.client.delete_app("/watched")
    seen("status_update_event", task_id=task.id, task_status="TASK_KILLED")
    seen("app_terminated_event", app_id="/watched")
    wait_until("the listener to drop the app", lambda: not listener.app_ids(), TIMEOUT)


def test_invalid_definitions(mesos: Mesos) -> None:
    node = mesos.nodes[0]
    marathon = Marathon(mesos, node)
    app = {"id": "/invalid", "cmd": FOREVER}
    # Each reply must name the cause.
    cases: dict[str, Json] = {
        "id": {**app, "id": "/Upper Case"},
        "cmd": {"id": "/invalid"},
        "args": {**app, "args": ["true"]},
        "instances": {**app, "instances": -1},
        "cpus": {**app, "cpus": "many"},
        "NEAR": {**app, "constraints": [["rack", "NEAR", "east"]]},
        "replicas": {**app, "replicas": 2},
        "constraints": {**app, "constraints": [["rack", "LIKE", "(east"]]},
        "killSelection": {**app, "killSelection": "RANDOM"},
        "portName": {**app, "readinessChecks": [{"portName": "missing"}]},
        "secret": {**app, "env": {"PASSWORD": {"secret": "undeclared"}}},
        "portIndex": {**app, "portDefinitions": [], "healthChecks": [{"portIndex": 3}]},
    }
    headers = bearer(mesos.token)
    for cause, body in cases.items():
        reply = request(node.marathon, "POST", "/v2/apps", body, headers)
        if reply.status not in (400, 422) or cause not in reply.text:
            raise Failure(f"expected 400 or 422 that names {cause}, got {reply}")
    for malformed in (b"{", b"[]", b""):
        request(node.marathon, "POST", "/v2/apps", malformed, headers).expect("malformed JSON", 400)

    pairs = (("a", "b"), ("b", "a"))
    apps = [{"id": name, "cmd": FOREVER, "dependencies": [f"/cycle/{to}"]} for name, to in pairs]
    group = {"id": "/cycle", "apps": apps}
    request(node.marathon, "POST", "/v2/groups", group, headers).expect("a cycle", 422)
    expect("apps", marathon.app_ids(), [])


def test_deploy_the_example(mesos: Mesos) -> None:
    marathon = Marathon(mesos, mesos.nodes[0])
    mesos.cli("deploy", EXAMPLES / "marathon-app.json")
    app = marathon.deployed("/examples/hello", 2)
    expect("pages", pages(app), [f"hello from {task.host}" for task in app.tasks])
    mesos.cli("deploy", EXAMPLES / "marathon-app.json")
    expect("tasks", task_ids(marathon.deployed("/examples/hello", 2)), task_ids(app))
