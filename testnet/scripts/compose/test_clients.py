"""`starling compose`, `docker compose` and /v1/apply on one project."""

from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest

from ..cluster import DOCKER_SOCKET, Cluster
from ..common import expect, run, wait_until
from ..common.hosts import partitioned
from ..volumes.steps import archives
from .steps import (
    CLIENTS,
    Project,
    eventually,
    home_project,
    job_names,
    names_of,
    new_project,
    remote_project,
    service,
)


@pytest.mark.parametrize(("first", "second"), list(permutations(CLIENTS)))
def test_one_client_manages_the_project_of_the_other(
    cluster: Cluster, first: str, second: str
) -> None:
    project = new_project(cluster, f"by-{first}")
    project.define({"a": service("echo hello", restart="always"), "b": service()})
    project.through(first, "up", "-d")

    def words(*args: str) -> list[str]:
        return sorted(project.through(second, *args).stdout.split())

    assert project.name in words("ls", "-q")
    expect("services", words("ps", "--services"), ["a", "b"])
    eventually("logs", lambda: words("logs", "--no-log-prefix"), ["hello"])
    for name in "ab":
        words("exec", "-T", name, "touch", "/layer")
    words("stop")
    expect("containers after stop", project.through(first, "ps", "-q").stdout, "")
    words("start")
    words("restart")
    for name in "ab":
        project.through(first, "exec", "-T", name, "ls", "/layer")
    words("down")
    expect("containers after down", project.through(first, "ps", "-aq").stdout, "")
    eventually("jobs", lambda: job_names(cluster), [])
    assert f"{project.name}_default" not in names_of(cluster, "network")


@pytest.mark.parametrize(
    "clients",
    ["starling docker apply docker starling", "docker starling apply docker"],
    ids=CLIENTS,
)
def test_volumes_follow_every_client(cluster: Cluster, clients: str) -> None:
    order = clients.split()
    project = new_project(cluster, f"turns-{order[0]}")
    # The image declares /data. A second instance cannot take the lock.
    paths = "/data/rows /anonymous/rows /named/rows"
    script = "trap 'sleep 0.2; rmdir /named/lock' EXIT; mkdir /named/lock || echo 2x >>/named/rows"
    rows = ""
    for turn, client in enumerate(order):
        services = {
            restart: service(script, image="stateful", restart=restart, environment={"TURN": turn})
            | {"volumes": ["/anonymous", f"{restart}:/named"]}
            for restart in ("always", "no")
        }
        project.define(services, volumes=dict.fromkeys(services))
        if client == "apply":
            status, reply = project.request("POST /v1/apply", project.as_request())
            expect(f"status of {reply}", status, 200)
        else:
            project.through(client, "up", "-d")
        expect(f"nodes after {client}", project.nodes(), {name: ["n1"] for name in services})
        expect(f"containers after {client}", len(cluster.docker().rows("ps", "-a")), 2)
        rows += str(turn)
        for name in services:
            found = project.sh(name, f"printf $TURN | tee -a {paths} >/dev/null; cat {paths}")
            expect(f"rows of {name} after {client}", found, rows * 3)
    project.compose("down", "-v")
    eventually("volumes after down -v", cluster.volumes, {})


def test_postgres_keeps_its_rows(cluster: Cluster) -> None:
    image = cluster.first.load("postgres")
    project = home_project(cluster, "ledger")
    check = {"test": "pg_isready -h 127.0.0.1", "interval": "200ms", "retries": 300}
    db = {
        "image": image,
        "restart": "unless-stopped",
        "environment": {"POSTGRES_PASSWORD": "test"},
        "volumes": ["./data:/var/lib/postgresql/data"],
        "healthcheck": check,
    }
    project.define({"db": db})
    insert = (
        "CREATE TABLE IF NOT EXISTS entries (n int);"
        "INSERT INTO entries SELECT generate_series(1, 5); SELECT count(*) FROM entries"
    )
    for turn, client in enumerate(["starling", "docker", "starling"], start=1):
        project.through(client, "up", "--wait")
        expect("servers", len(cluster.first.processes("postgres: checkpointer *")), 1)
        psql = ["exec", "-T", "-u", "postgres", "db", "psql", "-qtAc", insert]
        expect(f"rows after {client}", int(project.through(client, *psql).stdout), 5 * turn)
    assert (project.files / "data/PG_VERSION").exists()


@pytest.mark.breadth
def test_project_routes(cluster: Cluster) -> None:
    project, other = (new_project(cluster, "routes", host) for host in cluster.hosts[:2])
    project.define({"a": service(restart="always"), "b": service()})
    project.up()
    expect("container names", cluster.docker().column("Names", "ps"), ["routes-a.1", "routes-b.1"])

    def listed() -> list[object]:
        items = other.request("GET /v1/projects")[1]["items"]
        return [(item["home_name"], item["states"]) for item in items if item["name"] == "routes"]

    eventually("the project on another node", listed, [("n1", {"running": 2})])
    for body, status in [({"action": "nope"}, 422), ({"action": "stop", "services": ["a"]}, 200)]:
        expect(str(body), other.request("POST /v1/projects/routes/actions", body)[0], status)
    eventually("services after stop", lambda: list(project.tasks()), ["b"])
    _, view = other.request("GET /v1/projects/routes")
    expect("the home's directory", view["home"]["directory"], str(project.directory))
    expect("services", sorted(job["service"] for job in view["jobs"]), ["a", "b"])


def test_replicas_keep_their_own_anonymous_volumes(cluster: Cluster) -> None:
    project = new_project(cluster, "pair")
    project.define({"a": service(image="stateful", restart="always", scale=2)})
    for turn, client in enumerate(["starling", "docker", "docker"], start=1):
        if turn == 3:
            expect("error", project.error("compose", "up", "-d")["code"], "other_client")
        project.through(client, "up", "-d")
        expect(f"replicas after {client}", len(project.nodes()["a"]), 2)
        for index in "12":
            append = ["sh", "-c", f"printf {index} >>/data/rows; cat /data/rows"]
            rows = project.through(client, "exec", "-T", "--index", index, "a", *append).stdout
            expect(f"rows after {client}", rows, index * turn)


def test_first_replica_keeps_its_anonymous_volume(cluster: Cluster) -> None:
    project = new_project(cluster, "first")
    project.define({"a": service(image="stateful", restart="always")})
    project.through("docker", "up", "-d", "--scale", "a=3")
    project.sh("a", "echo row >/data/rows")
    project.through("docker", "up", "-d", "--scale", "a=3", "--force-recreate")
    project.up()
    project.compose("run", "--rm", "a", "sh", "-c", "echo one-off >/data/rows")
    expect("rows", project.sh("a", "cat /data/rows"), "row")


def test_scaling_down_leaves_the_first_replica(cluster: Cluster) -> None:
    project = new_project(cluster, "fewer")
    project.define({"a": service(restart="always")})
    project.up()
    project.sh("a", "echo kept >/layer")
    project.compose("up", "-d", "--scale", "a=2")
    project.up()
    project.through("docker", "rm", "-f")
    expect("the layer", project.sh("a", "cat /layer"), "kept")
    project.compose("up", "-d", "--scale", "a=2")
    project.through("docker", "up", "-d", "--no-recreate")
    expect("replicas", len(project.nodes()["a"]), 1)


@pytest.mark.breadth
@pytest.mark.parametrize("client", CLIENTS)
def test_cordoned_home_keeps_its_service(cluster: Cluster, client: str) -> None:
    project = new_project(cluster, f"cordon-{client}")
    project.define({"a": service(restart="always", volumes=["./data:/data"])})
    project.through(next(other for other in CLIENTS if other != client), "up", "-d")
    cluster.first.cli("node", "cordon", "n1")
    try:
        assert project.through(client, "up", "-d", check=False).returncode
        expect("nodes", project.nodes(), {"a": ["n1"]})
    finally:
        cluster.first.cli("node", "uncordon", "n1")


@pytest.mark.breadth
def test_cancelled_stop_after_refused_create(cluster: Cluster) -> None:
    """Replays what Docker Compose sometimes sends before it cancels a failed `up`."""
    project = new_project(cluster, "cancelled")
    project.define({"a": service(restart="always")})
    project.up()
    container = project.through("docker", "ps", "-q").stdout.strip()

    def post(path: str, *flags: str) -> str:
        curl = ["curl", "-s", "-XPOST", "-Acompose/v5", "-o/dev/null", "-w%{http_code}", *flags]
        target = ["--unix-socket", str(DOCKER_SOCKET), f"http://localhost/containers/{path}"]
        return run(*project.client.prefix, *curl, *target, check=False).stdout

    expect("create", post("create"), "400")
    post(f"{container}/stop", "--max-time", "0.2")
    # This returns when the delay is over.
    expect("stop of another container", post("absent/stop"), "404")
    states = {job["name"]: job["state"] for job in cluster.first.items("jobs", "-a")}
    expect("state", states["cancelled-a"], "running")
    expect("stop by a client that waits", post(f"{container}/stop"), "204")


@pytest.mark.breadth
def test_up_fails_while_paused(cluster: Cluster) -> None:
    project = new_project(cluster, "held")
    project.define({"a": service(restart="always")})
    project.up()
    project.compose("pause")
    failed = project.through("starling", "up", "--wait", check=False)
    expect("exit code for a paused container", failed.returncode, 1)
    project.compose("unpause")
    cluster.first.cli("rollout", "pause", "held-a")
    project.define({"a": service(restart="always", environment={"V": "2"})})
    failed = project.through("starling", "up", "-d", check=False)
    expect("exit code for a paused update", failed.returncode, 1)


def test_simultaneous_up(cluster: Cluster) -> None:
    """Either client may lose the race and fail."""
    project = new_project(cluster, "race")
    project.define({f"s{index}": service(restart="always") for index in range(6)})
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda client: project.through(client, "up", "-d", check=False), CLIENTS))
    expect("duplicates", [name for name, nodes in project.nodes().items() if len(nodes) > 1], [])
    project.up()
    expect("nodes", list(project.nodes().values()), [["n1"]] * 6)


def test_docker_compose_does_not_hide_seeded_data(cluster: Cluster) -> None:
    remote, local = remote_project(cluster, "hidden"), new_project(cluster, "hidden")
    remote.write({"data/file": "seed"})
    for project in (remote, local):
        project.define({"a": service(volumes=["./data:/data"])})
    remote.up()
    assert local.through("docker", "up", "-d", check=False).returncode
    expect("the file after the refusal", local.sh("a", "cat /data/file"), "seed")
    local.up()
    expect("the file after a local up", local.sh("a", "cat /data/file"), "seed")


def test_simultaneous_up_on_two_nodes(cluster: Cluster) -> None:
    projects = [new_project(cluster, "twice", host) for host in cluster.hosts[:2]]
    beat = (
        "read id </proc/sys/kernel/random/uuid; while sleep 0.02; do echo $id; done >>/data/log &:"
    )
    for project in projects:
        db = service(beat, volumes=["data:/data"], restart="always")
        project.define({"db": db}, volumes={"data": {}})
    projects[0].up()
    projects[0].compose("down")
    eventually("no jobs", lambda: cluster.hosts[1].listed("jobs"), [])

    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(lambda own: own.compose("up", "-d", check=False), projects))
    assert 0 in [result.returncode for result in results]

    def live_jobs() -> list[str]:
        """If both nodes have stored a job, the older one stays listed as stopped."""
        return [job["state"] for job in cluster.first.listed("jobs") if job["state"] != "stopped"]

    eventually("one job", live_jobs, ["running"])
    writers = wait_until("the log", lambda: projects[0].sh("db", "uniq /data/log").split())
    expect("tasks that wrote in turn", len(writers), len(set(writers)))


def test_up_on_both_sides_of_a_partition(cluster: Cluster) -> None:
    projects = [new_project(cluster, "split", host) for host in cluster.hosts[:2]]
    for project in projects:
        project.client.cli("image", "load", "-i", archives()["busybox"])
    with partitioned(cluster.hosts[1]):
        for project in projects:
            project.define({"web": service(restart="always", hostname=project.client.name)})
            # The isolated node reports that no other has confirmed.
            project.compose("up", "-d", check=project is projects[0])

    def processes() -> list[int]:
        return [len(host.processes("sleep", "1d")) for host in cluster.hosts[:2]]

    eventually("only the later service to run", processes, [0, 1])
    eventually("its task", lambda: projects[0].sh("web", "hostname"), cluster.hosts[1].name)


@pytest.mark.parametrize("client", CLIENTS)
def test_path_beside_another_checkout_means_that_of_the_home(cluster: Cluster, client: str) -> None:
    home = Project(cluster.first, cluster.first.disk / "one" / f"beside-{client}")
    other = Project(cluster.hosts[1], cluster.hosts[1].disk / "two" / home.name)
    for project in (home, other):
        db = service(volumes=["../data:/data"], restart="always", hostname=project.client.name)
        project.define({"db": db})
    home.up()
    home.sh("db", "echo kept >/data/rows")
    other.through(client, "up", "-d")
    eventually("the rows", lambda: home.sh("db", "hostname; cat /data/rows"), "n2\nkept")


@pytest.mark.parametrize("client", CLIENTS)
def test_absolute_path_inside_another_checkout_stays(cluster: Cluster, client: str) -> None:
    home = new_project(cluster, f"absolute-{client}")
    other = Project(cluster.hosts[1], cluster.scratch / "store" / home.name)
    for project in (home, other):
        project.define({"db": service(volumes=[f"{other.directory}/db:/data"], restart="always")})
    home.up()
    home.sh("db", "echo kept >/data/rows")
    home.compose("down")
    eventually("no jobs", lambda: other.client.listed("jobs"), [])
    other.through(client, "up", "-d")
    eventually("the rows", lambda: home.sh("db", "cat /data/rows"), "kept")


@pytest.mark.breadth
def test_start_refuses_a_port_that_was_taken_meanwhile(cluster: Cluster) -> None:
    first, second = new_project(cluster, "first"), new_project(cluster, "second")
    for project in (first, second):
        project.define({"web": service(ports=["8001:80"], restart="always")})
    first.up()
    first.compose("stop")
    second.up()
    expect("error", first.error("compose", "start")["code"], "port_taken")
    second.compose("down")
    first.compose("start")


def test_stopped_project_survives_a_prune(cluster: Cluster) -> None:
    project = new_project(cluster, "resting")
    project.define({"web": service()})
    project.up()
    project.compose("stop")
    assert project.request("POST /networks/prune", socket=DOCKER_SOCKET)[0] == 200
    project.compose("start")
    eventually("the service", project.nodes, {"web": [cluster.first.name]})
