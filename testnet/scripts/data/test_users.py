"""Nothing is deleted in passing while anything that can run again refers to it."""

import json

from ..common import image_name, wait_until
from ..hardware import disk_filled
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    TIMEOUT,
    archives,
    daemon,
    eventually,
    expect_error,
    expect_file,
    record,
    run_batch,
    start_service,
)
from .conftest import DISK_BYTES, load_images
from .steps import (
    MOUNT,
    claim,
    expect_everywhere,
    expect_output,
    expect_rows,
    isolated,
    on,
    project,
    warns_of,
)

PRUNE = ["volume", "prune", "--force", "--all", "--all-nodes"]


def test_everything_that_can_run_again_is_a_user(cluster):
    n1, docker, kubectl = cluster.first, cluster.docker(), cluster.kubectl()
    jobs = ["stopped", "finished", "scheduled", "rollback"]
    used = [*jobs, "created", "claimed"]
    for name in [*used, "unused"]:
        n1.cli("volume", "create", name, "--node", "n1")
    for name in jobs:
        n1.cli("secret", "create", name, "-", stdin=name)

    def uses(name):
        return ["-v", f"{name}:/data", "--secret", name]

    start_service(cluster, "stopped", *uses("stopped"))
    n1.cli("stop", "stopped")
    n1.cli(*RUN, "--name", "finished", *uses("finished"), BUSYBOX, "true")
    n1.cli(*RUN, "--name", "scheduled", "--cron", "@never", *uses("scheduled"), BUSYBOX, "true")
    start_service(cluster, "rollback", "--update-monitor", "100ms", *uses("rollback"))
    n1.cli("update", "rollback", "--mount-rm", "/data", "--secret-rm", "rollback")
    docker.cli("create", "-v", "created:/data", BUSYBOX, "true")
    kubectl.apply(claim("claimed"))

    assert n1.json(*PRUNE)["volumes"] == ["unused"]
    docker.cli("volume", "prune", "-af")
    assert kubectl.status("DELETE", "/api/v1/namespaces/default")["code"] == 403
    for name in used:
        expect_error(n1, "in_use", "volume", "rm", name)
    for name in jobs:
        expect_error(n1, "in_use", "secret", "rm", name)
    assert sorted(cluster.volumes()) == sorted(used)
    for kind in ("volume", "secret"):
        expect_error(n1, "in_use", kind, "rm", "--force", "scheduled")
        n1.cli(kind, "rm", "--force", "finished")


def test_images_and_shipped_files_stay_and_are_bundled(cluster):
    n1, docker = cluster.first, cluster.docker()
    app = {"restart": "always", "volumes": ["./app.conf:/app.conf:ro"]}
    # The home node would mount the file itself.
    app["deploy"] = {"placement": {"constraints": ["node.hostname==n2"]}}
    project(cluster, "site", {"app": app}, {"app.conf": "setting"})("up", "-d")
    (cluster.scratch / "site/app.conf").unlink()
    n1.cli("stop", "site-app")
    n1.cli("image", "load", "-i", archives()["rare"])
    docker.cli("create", "--name", "later", image_name("rare"), "ls", "/rare")
    n1.cli("image", "prune", "-af", "--all-nodes")
    expect_error(n1, "in_use", "image", "rm", image_name("rare"))
    assert docker.output("start", "-a", "later") == "/rare"
    n1.cli("start", "site-app")
    expect_output(n1, "site-app", "cat /app.conf", "setting")

    bundle = cluster.scratch / "site.bundle"
    n1.cli("bundle", "export", "site-app", "-o", bundle)
    cluster.reset()

    def left_after_prune():
        n1.cli("image", "prune", "-af", "--all-nodes")
        return n1.items("image", "ls")

    eventually("all images to be pruned", left_after_prune, [])
    n1.cli("bundle", "import", bundle)
    expect_output(n1, "site-app", "cat /app.conf", "setting")
    load_images(cluster)


def test_disabled_profile_keeps_its_volume(cluster):
    services = {
        "db": {"volumes": ["own:/data"]},
        "backup": {"profiles": ["tools"], "volumes": ["dumps:/data"]},
    }
    compose = project(cluster, "shop", services, {}, volumes={"own": {}, "dumps": {}})
    compose("up", "-d")
    compose("run", "--rm", "backup", "touch", "/data/monday")
    eventually("its users", lambda: cluster.volumes()["shop_dumps"]["used_by"], ["project shop"])
    assert cluster.first.json(*PRUNE)["volumes"] == []
    compose("down", "-v")
    assert list(cluster.volumes()) == ["shop_dumps"]
    assert compose("run", "--rm", "backup", "ls", "/data") == "monday\n"
    compose("--profile", "tools", "down", "-v")
    assert cluster.volumes() == {}


def test_down_keeps_a_guarded_directory(cluster):
    n1 = cluster.first
    service = {"image": BUSYBOX, "command": daemon(), "volumes": ["./data:/data"]}
    directory = n1.path("/run/notes")
    (directory / "data").mkdir(parents=True)
    (directory / "compose.yaml").write_text(json.dumps({"services": {"db": service}}))
    compose = ["compose", "-f", "/run/notes/compose.yaml"]
    n1.cli(*compose, "up", "-d")
    n1.cli("exec", "notes-db", "sh", "-ec", record("rows", "old"))
    n1.cli(*compose, "down", "-v")
    assert cluster.volumes() == {}
    assert (directory / "data/rows").read_text() == "old\n"
    n1.cli(*compose, "up", "-d")
    expect_rows(cluster, task="notes-db")


def test_swarm_keeps_the_anonymous_volume_of_a_service_that_it_did_not_create(cluster):
    start_service(cluster, "db", image=image_name("stateful"), on_start=record("rows", "old"))
    expect_rows(cluster)
    cluster.docker().cli("service", "rm", "db")
    eventually("its users", lambda: [it["used_by"] for it in cluster.volumes().values()], [[]])
    [name] = cluster.volumes()
    assert run_batch(cluster, "cat /data/rows", "-v", f"{name.replace('-', '')}:/data") == "old"


def test_rm_spares_an_anonymous_volume_that_was_created_behind_a_partition(cluster):
    n1, n2, _ = cluster.hosts
    n2.cli("node", "cordon", n2.name)
    start_service(cluster, "db", *on(n2), image=image_name("stateful"), on_start=record("rows"))
    expect_everywhere(cluster, "db", "jobs")
    with isolated(cluster, n1):
        n2.cli("node", "uncordon", n2.name)
        expect_output(n2, "db", "cat /data/rows", "n2")
        wait_until("n2 to be lost", lambda: len(n1.read("status")["view"]["silent"]) == 2, TIMEOUT)
        expect_error(n1, "anonymous_volumes", "rm", "db")
    expect_rows(cluster, "n2")


def test_use_wins_over_removal_across_a_partition(cluster):
    n1, _, n3 = cluster.hosts
    for volume in ("ledger", "junk", "reused"):
        run_batch(cluster, record(volume, "old"), "-v", f"{volume}:/data", *on(n1))
    start_service(cluster, "resumed", *on(n1), image=image_name("stateful"))
    expect_output(n1, "resumed", "touch /data/volume /layer", "")
    n1.cli("stop", "resumed")
    for name in ("licence", "obsolete"):
        n1.cli("secret", "create", name, "-", stdin="value")
    networks = ("spare", "private")
    for name in networks:
        n1.cli("network", "create", "--internal", "--label", "team=db", name)
    start_service(cluster, "paused", "--network", "spare")
    n1.cli("stop", "paused")
    expect_everywhere(cluster, "obsolete", "secret", "ls")
    expect_everywhere(cluster, "private", "network", "ls")

    with isolated(cluster, n3):
        n1.cli("rm", "-v", "resumed")
        n1.cli("volume", "rm", "ledger", "junk", "reused")
        n1.cli("secret", "rm", "licence", "obsolete")
        n1.cli("network", "rm", *networks)
        # This side has seen the removal, so it means a new volume.
        assert run_batch(cluster, "ls /data", "-v", "reused:/data") == ""
        start_service(cluster, "db", *MOUNT, "--secret", "licence", "--ack", "local", through=n3)
        start_service(cluster, "member", "--network", "private", "--ack", "local", through=n3)
        n3.cli("start", "resumed", check=False)

    expect_output(n1, "db", "cat /data/ledger /run/secrets/licence", "old value")
    expect_output(n1, "resumed", "ls /data/volume /layer", "/data/volume /layer")
    expect_everywhere(cluster, "licence", "secret", "ls")
    expect_error(n1, "no_such_object", "secret", "inspect", "obsolete")
    for volume in ("junk", "reused"):
        expect_file(cluster, volume, {})

    def settings(host):
        created = (it for it in host.items("network", "ls") if it["name"] in networks)
        return {it["name"]: (it["internal"], it["labels"], it["jobs"]) for it in created}

    for host in cluster.hosts:
        expected = {"private": (True, {"team": "db"}, ["member"])}
        eventually("the network to return", lambda host=host: settings(host), expected)
    n1.cli("restart", "member")
    expect_error(n1, "no_such_object", "start", "paused")


def test_force_deletes_data_without_an_unreachable_node(cluster):
    n1, _, n3 = cluster.hosts
    run_batch(cluster, record("rows"), *MOUNT, *on(n1))
    n1.cli("image", "load", "-i", archives()["rare"])
    n1.cli(*RUN, "--name", "report", *on(n1), image_name("rare"), "true")
    n3.power_off()
    n1.cli("volume", "rm", "ledger")
    assert n1.find("rows") and warns_of(n1, "ledger")
    n1.cli("volume", "rm", "--force", "ledger")
    expect_file(cluster, "rows", {})
    wait_until("n3 to be lost", lambda: n1.read("status")["view"]["silent"], TIMEOUT)
    n1.cli("rm", "report")
    expect_error(n1, "in_use", "image", "rm", image_name("rare"))


def test_full_disk_frees_layers_but_no_volume_without_an_unreachable_node(cluster):
    n1, _, n3 = cluster.hosts
    n1.cli(*RUN, "--name", "plain", *on(n1), BUSYBOX, "touch", "/in-layer")
    n1.cli(*RUN, "--name", "kept", *on(n1), image_name("stateful"), "touch", "/data/in-volume")
    n3.power_off()
    wait_until("n3 to be lost", lambda: n1.read("status")["view"]["silent"], TIMEOUT)
    n1.cli("rm", "-v", "plain", "kept")
    # The third log causes a checkpoint, which drops the specs of both jobs.
    for _ in range(2):
        n1.cli("down")
        n1.up()
    assert n1.find("in-layer")
    with disk_filled(n1, free=DISK_BYTES // 14):
        wait_until("the layer to be deleted", lambda: not n1.find("in-layer"), TIMEOUT)
    assert n1.find("in-volume")


def test_inherited_anonymous_volume_outlives_both_containers(cluster):
    docker, image = cluster.docker(), image_name("stateful")
    for name in ("first", "control"):
        docker.cli("run", "--name", name, image, "sh", "-ec", record(f"by-{name}", "old"))
    [mount] = docker.inspect("container", "first")["Mounts"]
    read = ["run", "--rm", "-v", f"{mount['Name']}:/data", BUSYBOX, "cat", "/data/by-first"]
    assert docker.output(*read) == "old"
    docker.cli("rm", "-v", "first")
    docker.cli("rm", "-v", "control")
    expect_file(cluster, "by-control", {})
    assert docker.output(*read) == "old"
