"""Three hosts with every kind of workload are destroyed, and restored onto two new ones."""

import json
import os
import stat
from base64 import b64decode
from dataclasses import replace
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from ..cluster import ALL_CLIENTS, install_clients, start_cluster
from ..common import Failure, run, wait_until
from ..common.hosts import GATEWAY
from ..compose.steps import Workstation, home_project, service
from ..data.steps import claim, expect_output, expect_rows, start_database, workload
from ..kubernetes.kubectl import IMAGE, PORT, manifest
from ..network.lab import certificate
from ..network.steps import CURL, save_authority
from ..volumes.steps import (
    BUSYBOX,
    RUN,
    archives,
    create_volume,
    daemon,
    eventually,
    expect_error,
    record,
    run_batch,
    start_service,
)
from ..volumes.tree import expect_same, populate, snapshot, without_holes
from .machines import replace_hosts
from .repositories import initialized, s3_repository
from .steps import SETUP, back_up, backup_ids, configure, install, new_volume, restore_cluster

OWNER = 1234
HTTPS_PORT = 8443
SYSTEM_PATH = "/usr/local/share"
LARGEST_SECRET = Random(0).randbytes(1 << 20)
THREE_HOSTS = replace(
    SETUP,
    flags=ALL_CLIENTS.flags,
    hosts=[Workstation] * 3,
    install=lambda: (install(), install_clients(), archives()),
)


def write_rows(cluster, task, text):
    expect_output(cluster.first, task, f"echo {text} >/data/rows; cat /data/rows", text)


def start_jobs_with_data(cluster):
    n1, n2, n3 = cluster.hosts
    new_volume(cluster, n3)
    new_volume(cluster, n3, "journal", rows="entry")
    mounts = ["-v", "ledger:/data", "-v", "journal:/log"]
    start_service(cluster, "db", *mounts, on_start="echo found $(cat /data/rows /log/rows)")
    expect_rows(cluster)

    start_database(cluster, n2, name="stopped", volume="archive")
    n1.cli("stop", "stopped")
    n1.cli(*RUN, "--name=once", "-v", "runs:/data", BUSYBOX, "sh", "-c", record("runs", "ran"))

    n1.cli("image", "load", "-i", archives()["stateful"])
    start_service(cluster, "anonymous", image="stateful", replicas=3)
    for replica in (1, 2, 3):
        write_rows(cluster, f"anonymous.{replica}", f"replica{replica}")

    start_service(cluster, "tenant", "--namespace=team", "-v", "ledger:/data")
    write_rows(cluster, "team/tenant", "team")

    create_volume(cluster, "scratchpad", n1, "--cache")
    start_service(cluster, "cached", "-v", "scratchpad:/data")
    write_rows(cluster, "cached", "cached")

    for name in ("bound", "excluded"):
        outside = cluster.write(name, {"rows": "old"})
        start_service(cluster, name, "-v", f"{outside}:/data")
        expect_rows(cluster, task=name)


def start_stateless_jobs(cluster):
    n1, n2, n3 = cluster.hosts
    n1.cli("secret", "create", "token", "-", stdin="outdated")
    n1.cli("secret", "update", "token", "-", stdin="sesame")
    n1.cli("secret", "create", "unused", "-", stdin="spare")
    n1.cli("config", "create", "site", "-", stdin="blue")
    n1.cli("network", "create", "back")
    n3.cli("image", "load", "-i", archives()["rare"])
    flags = ["--secret=token", "--config=site,target=/site", "--network=back"]
    start_service(cluster, "web", *flags, image="rare", through=n3)
    expect_output(n1, "web", "cat /site", "blue")

    n2.path(n2.disk / "cargo").write_text("shipped\n")
    flags = ["-d", "--name=process", "--replicas=1", "--exec", f"--ship={n2.disk}/cargo"]
    n2.cli("run", *flags, "--", *daemon("cat cargo"))
    eventually("the process", lambda: "shipped" in n1.cli("logs", "process").stdout, True)
    n1.cli(*RUN, "-d", "--name=report", "--cron=@never", BUSYBOX, "echo", "reported")


def start_containers(cluster):
    docker = cluster.docker(cluster.hosts[1])
    docker.cli("volume", "create", "--label=tier=gold", "named")
    flags = ["--name=box", "--restart=always", "-v", "named:/data", "-v", "/unnamed"]
    docker.cli("run", "-d", *flags, BUSYBOX, *daemon())
    docker.cli("exec", "box", "sh", "-c", "echo named >/data/rows; echo unnamed >/unnamed/rows")
    docker.cli("create", "--name=created", BUSYBOX, "echo", "started")


def start_kubernetes(cluster):
    kubectl = cluster.kubectl()
    deployment = workload("Deployment", "api", "claimed")
    sources = [{"configMapRef": {"name": "settings"}}, {"secretRef": {"name": "login"}}]
    deployment["spec"]["template"]["spec"]["containers"][0]["envFrom"] = sources
    kubectl.apply(
        claim("claimed"),
        manifest("ConfigMap", "settings", data={"COLOUR": "green"}),
        manifest("Secret", "login", stringData={"WORD": "hidden"}),
        manifest("Service", "api", spec={"selector": {"app": "api"}, "ports": [{"port": 80}]}),
        deployment,
    )
    (cluster.scratch / "key").write_bytes(LARGEST_SECRET)
    kubectl("create", "secret", "generic", "large", f"--from-file={cluster.scratch / 'key'}")
    kubectl("create", "job", "migrate", f"--image={IMAGE}", "--", "true")
    kubectl("wait", "--for=condition=complete", "job/migrate")
    kubectl("rollout", "status", "deployment/api")
    kubectl("exec", "deployment/api", "--", "sh", "-c", "echo claimed >/data/rows")


def start_project(cluster):
    project = home_project(cluster, "blog", cluster.hosts[2])
    project.write({"uploads/rows": "uploaded\n", "theme/name": "dark\n", "state.db": "single\n"})
    populate(project.files / "uploads")
    mounts = ["./uploads:/uploads", "./theme:/theme:ro", "./state.db:/state.db", "posts:/data"]
    project.define({"web": service(volumes=mounts, restart="always")}, volumes={"posts": {}})
    project.up()
    write_rows(cluster, "blog-web", "posted")
    os.chown(project.files, OWNER, OWNER)
    project.files.chmod(0o700)
    return project


def hide_system_path(host):
    run(*host.prefix, "mount", "-t", "tmpfs", "tmpfs", SYSTEM_PATH)


def start_project_in_a_system_path(cluster):
    n3 = cluster.hosts[2]
    hide_system_path(n3)
    project, names = home_project(cluster, "system", n3), ("free", "taken")
    project.define(
        {name: service(volumes=[f"{SYSTEM_PATH}/{name}:/data"], restart="always") for name in names}
    )
    project.up()
    for name in names:
        write_rows(cluster, f"system-{name}", name)


def start_project_that_only_reads(cluster):
    project = home_project(cluster, "site", cluster.hosts[2])
    project.write({"pages/rows": "shipped\n"})
    project.define({"web": service(volumes=["./pages:/data:ro"], restart="always")})
    project.up()
    project.write({"pages/rows": "edited\n"})


def leave_project_down(cluster):
    project = home_project(cluster, "wiki", cluster.hosts[2])
    project.define({"web": service(volumes=["./pages:/data", "./cache:/cache"])})
    project.up()
    write_rows(cluster, "wiki-web", "page")
    project.compose("down")
    (project.files / "cache").rmdir()


def configure_nodes(cluster):
    """Return the settings and the cluster's authority. Nothing in this test uses the proxy."""
    registry_ca, _ = certificate(cluster.scratch, "registry", ["DNS:mirror.test"])
    cluster.configure_nodes(
        *(f"--http-listen=0.0.0.0:{HTTPS_PORT}", f"--registry-ca={registry_ca}"),
        *("--registry-mirror=upstream.test=mirror.test", "--plain-registry=plain.test"),
        *(f"--proxy=http://ops:sesame@{GATEWAY}:3128", f"--no-proxy={GATEWAY}"),
    )
    return cluster.first.read("settings")["nodes"], save_authority(cluster)


@pytest.fixture(scope="module")
def restored(starling):
    with (
        start_cluster(starling, THREE_HOSTS) as cluster,
        s3_repository(cluster.scratch) as repository,
    ):
        try:
            start_jobs_with_data(cluster)
            start_stateless_jobs(cluster)
            start_containers(cluster)
            start_kubernetes(cluster)
            project = start_project(cluster)
            start_project_in_a_system_path(cluster)
            leave_project_down(cluster)
            start_project_that_only_reads(cluster)
            uploads = snapshot(project.files / "uploads")
            node_settings, authority = configure_nodes(cluster)
            exclusion = f"--exclude={cluster.scratch}/excluded"
            configure(cluster.first, initialized(repository), exclusion)
            backup = back_up(cluster.first)
            old_kubectl = cluster.kubectl()
            replace_hosts(cluster, 2)
            (cluster.scratch / "bound/rows").unlink()
            for host in cluster.hosts:
                hide_system_path(host)
                run(*host.prefix, "mkdir", "-p", f"{SYSTEM_PATH}/taken/own")
            report = restore_cluster(cluster.first, repository)
        except Failure as failure:
            failure.add_note(cluster.describe())
            raise
        yield SimpleNamespace(
            cluster=cluster,
            host=cluster.first,
            repository=repository,
            backup=backup,
            report=report,
            uploads=uploads,
            old_kubectl=old_kubectl,
            node_settings=node_settings,
            authority=authority,
        )


def test_no_task_starts_before_its_data(restored):
    expect_rows(restored.cluster)
    assert restored.host.cli("logs", "db").stdout.count("found") == 1
    assert "found oldentry" in restored.host.cli("logs", "db").stdout
    assert len(restored.host.items("ps", "-a", "db")) == 1


def test_old_nodes_are_gone(restored):
    assert {node["name"] for node in restored.host.items("node", "ls")} == restored.cluster.names
    copies = [copy for volume in restored.cluster.volumes().values() for copy in volume["copies"]]
    assert {copy["node"] for copy in copies} <= restored.cluster.names
    assert {copy["state"] for copy in copies} == {"current"}


def test_image_secrets_config_and_network(restored):
    script = "ls /rare; cat /run/secrets/token; echo; cat /site"
    expect_output(restored.host, "web", script, "/rare sesame blue")
    flags = ["--secret=unused", "--network=back", "--constraint=node.hostname==n5"]
    assert run_batch(restored.cluster, "cat /run/secrets/unused", *flags) == "spare"


def test_shipped_files(restored):
    eventually("the log", lambda: "shipped" in restored.host.cli("logs", "process").stdout, True)


def test_each_replica_has_its_anonymous_volume(restored):
    for replica in (1, 2, 3):
        expect_rows(restored.cluster, f"replica{replica}", f"anonymous.{replica}")


def test_namespaces_keep_their_volumes_apart(restored):
    expect_rows(restored.cluster, "team", "team/tenant")


def test_stopped_job_stays_stopped_and_can_start(restored):
    assert restored.host.running_on("stopped") == []
    restored.host.cli("start", "stopped")
    expect_rows(restored.cluster, task="stopped")


def test_finished_job_does_not_run_again(restored):
    assert run_batch(restored.cluster, "cat /data/runs", "-v", "runs:/data") == "ran"


def test_scheduled_job(restored):
    assert restored.host.cli("dispatch", "report").stdout == "reported\n"


def test_host_path_of_a_job(restored):
    expect_rows(restored.cluster, task="bound")


def test_job_whose_data_was_left_out_is_stopped(restored):
    assert str(restored.cluster.scratch / "excluded") in str(restored.backup["omitted"])
    assert "excluded" in str(restored.report["stopped"])
    assert restored.host.running_on("excluded") == []


def test_cache_is_left_out_and_its_job_runs(restored):
    assert "scratchpad" in str(restored.backup["omitted"])
    expect_rows(restored.cluster, "", "cached")


def test_docker_containers(restored):
    docker = restored.cluster.docker()
    cat = ["exec", "box", "cat", "/data/rows", "/unnamed/rows"]
    eventually("the container's files", lambda: docker.output(*cat), "named\nunnamed")
    assert json.loads(docker.output("volume", "inspect", "named"))[0]["Labels"] == {"tier": "gold"}
    assert docker.output("inspect", "-f", "{{.State.Status}}", "created") == "created"
    assert docker.output("start", "-a", "created") == "started"
    docker.cli("restart", "box")
    assert docker.output(*cat) == "named\nunnamed"


def test_old_kubeconfig_reads_the_largest_secret(restored):
    for host in restored.cluster.hosts:
        server = f"--server=https://{host.address}:{PORT}"
        read = partial(restored.old_kubectl.get, "secret/large", server)
        secret = wait_until(f"the restored state to reach {host.name}", read)
        assert b64decode(secret["data"]["key"]) == LARGEST_SECRET


def test_node_settings_apply_to_the_new_nodes(restored):
    token = restored.host.cli("token", "create", "-q", "--role=viewer").stdout.strip()
    curl = [*CURL, "--cacert", restored.authority, "--oauth2-bearer", token]
    for host in restored.cluster.hosts:
        read = partial(run, *curl, f"https://{host.address}:{HTTPS_PORT}/v1/settings")
        reply = wait_until(f"the HTTPS listener of {host.name}", read)
        assert json.loads(reply.stdout)["nodes"] == restored.node_settings


def test_kubernetes_objects(restored):
    kubectl = restored.cluster.kubectl()
    kubectl("rollout", "status", "deployment/api")
    output = kubectl("exec", "deployment/api", "--", "sh", "-c", "echo $COLOUR $WORD; cat /data/*")
    assert output.split() == ["green", "hidden", "claimed"]
    assert kubectl.get("pvc/claimed")["status"]["phase"] == "Bound"
    kubectl("wait", "--for=condition=complete", "job/migrate")
    assert kubectl.get("service/api")["spec"]["selector"] == {"app": "api"}


def test_compose_directories(restored):
    project = home_project(restored.cluster, "blog")
    assert str(project.directory / "uploads") in restored.backup["directories"]
    script = "cat /uploads/rows /theme/name /state.db /data/rows"
    expect_output(restored.host, "blog-web", script, "uploaded dark single posted")
    expect_same("uploads", snapshot(project.files / "uploads"), without_holes(restored.uploads))
    restored.host.cli("exec", "blog-web", "touch", "/uploads/later")
    assert (project.files / "uploads/later").exists()
    found = project.files.stat()
    assert (found.st_uid, stat.S_IMODE(found.st_mode)) == (OWNER, 0o700)


def test_system_path_is_restored_unless_the_host_has_its_own(restored):
    expect_rows(restored.cluster, "free", "system-free")
    assert f"{SYSTEM_PATH}/taken" in restored.backup["directories"]
    assert "system-taken" in restored.report["stopped"]
    assert run(*restored.host.prefix, "ls", f"{SYSTEM_PATH}/taken").stdout == "own\n"


def test_read_only_directory_has_its_latest_files(restored):
    expect_rows(restored.cluster, "edited", "site-web")
    home_project(restored.cluster, "site").write({"pages/rows": "live\n"})
    expect_rows(restored.cluster, "live", "site-web")


def test_directories_of_a_project_that_is_down(restored):
    project = home_project(restored.cluster, "wiki")
    assert (project.files / "pages/rows").read_text() == "page\n"
    assert str(project.directory / "cache") in str(restored.backup["omitted"])


def test_second_restore_is_refused(restored):
    expect_error(restored.host, "not_empty", "backup", "restore", *restored.repository.flags)


def test_new_cluster_leaves_the_old_backups(restored):
    configure(restored.host, restored.repository, "--keep-last=1")
    newest = back_up(restored.host)["id"]
    assert backup_ids(restored.host) == [restored.backup["id"], newest]
