"""Upgrades from the previous release, which `--from COMMIT` builds."""

import json
from dataclasses import replace
from functools import partial
from itertools import permutations

import pytest

from ..common import apt_install, run, scratch_dir, wait_until
from ..common.hosts import GATEWAY, wait_for_members
from ..compose.steps import cut_power, new_project, service
from ..projects.ballast import FINGERPRINT, cut_power_during_copy
from ..projects.steps import wait_for_verdict
from ..release.binary import Binary
from ..replication import chaos
from ..replication.databases import Postgres, Sqlite, clients
from ..replication.steps import TIMEOUT
from ..storage.steps import GIB, App, allocated_bytes, capacity
from ..volumes.steps import expect_error
from .old_apps import LISTENERS, Apps
from .old_mirrors import STAGES, Mirrors
from .old_project import OldProject
from .old_services import (
    OUTSIDE_PAGE,
    Changes,
    Operators,
    Services,
    check_heal,
    outside_server,
    store_image,
)
from .steps import (
    eventually,
    expect_build,
    expect_no_old_daemons,
    expect_working,
    install,
    pids,
    progress,
    runs,
    upgrade,
    upgrade_by_hand,
    wait_for_state,
)
from .traffic import CountingSqlite, downloading, requesting, start_web, web_pids

pytestmark = [pytest.mark.fresh_cluster, pytest.mark.on_request("previous")]


@pytest.fixture(scope="module")
def first_program(pytestconfig):
    if not (previous := pytestconfig.getoption("previous")):
        raise pytest.UsageError("run these tests with `cargo testnet self-upgrade --from COMMIT`")
    with scratch_dir() as directory:
        run("strip", "-o", directory / "previous", previous)
        yield directory / "previous"


@pytest.fixture
def cluster_setup(cluster_setup):
    def install_packages():
        apt_install("busybox-static", "curl")
        chaos.SETUP.install()
        store_image()

    flags = [*cluster_setup.flags, *LISTENERS]
    return replace(cluster_setup, flags=flags, install=install_packages)


def test_upgrade_undo_and_finalize_under_load(cluster, releases, first_program):
    n1, n2, n3 = hosts = cluster.hosts
    previous, release = Binary.read(first_program).build(), releases.good
    cluster.cleanup.enter_context(outside_server(cluster))
    for host in hosts:
        host.load("python")
    database = CountingSqlite(cluster)
    database.start(n2, 2)
    workloads = [Services(cluster), OldProject(cluster)]
    targets = start_web(cluster)
    web = web_pids(cluster)
    assert all(web)

    def change_to(build, client, argument):
        with downloading(cluster):
            assert upgrade(client, argument)["state"] == "complete"
        expect_build(hosts, build)
        expect_no_old_daemons(hosts)
        database.verify()
        for workload in workloads:
            workload.check_stage()
        expect_working(cluster)

    with clients([database], hosts), requesting(targets) as failures:
        database.wait_for_commit()
        change_to(releases.new, n1, release)
        change_to(previous, n3, "--undo")
        change_to(releases.new, n2, release)
        wait_for_state(hosts, "complete")
        assert n1.json("upgrade", "--finalize")["state"] == "finalized"
        eventually("steps", lambda: [progress(host)["step"] for host in hosts], ["finalized"] * 3)
        expect_error(n1, "upgrade_state", "upgrade", "--undo")
        database.verify()
        database.check_integrity(database.wait_for_commit())
    assert failures == []
    assert web_pids(cluster) == web
    # Each of the three handovers restarts it once.
    assert n1.cli("exec", database.name, "cat", "/data/starts").stdout.split() == ["started"] * 4
    for workload in workloads:
        workload.check_stage()

    # The installed program is still the previous release.
    n3.power_off()
    n3.boot()
    expect_build(hosts, releases.new)
    expect_working(cluster)


def test_mixed_cluster(cluster, releases):
    """The checks also run before the first upgrade, as a control."""
    hosts, program = cluster.hosts, releases.program(releases.new)
    cluster.cleanup.enter_context(outside_server(cluster))
    apps = Apps(hosts, f"http://{GATEWAY}/index.html", OUTSIDE_PAGE)
    workloads = [Services(cluster), OldProject(cluster), apps]
    changes, operators = Changes(cluster), Operators(cluster)

    def network_daemons(host):
        return [runs(host, pid, program) for pid in pids(host, "--exact", "starling-net")]

    def with_new_commit(observer):
        nodes = [observer.read(f"nodes/{host.name}") for host in hosts]
        return [node.get("commit") == releases.new.commit for node in nodes]

    for count in range(len(hosts) + 1):
        print(f"{count} nodes upgraded")
        new, old = hosts[:count], hosts[count:]
        if new:
            upgrade_by_hand(new[-1], program)
            wait_for_members(hosts)
            wait_until("one new daemon", lambda new=new: network_daemons(new[-1]) == [True], 20)
            eventually(
                "commits", partial(with_new_commit, new[-1]), [host in new for host in hosts]
            )
        changes.check_stage(new, old)
        for workload in workloads:
            workload.check_stage()
        if len(old) == 1:
            for original, other in permutations(hosts[-2:]):
                check_heal(hosts[0], original, other)
    for workload in (*workloads, operators):
        workload.check_upgraded()


def test_projects_become_revisions_through_power_cuts(cluster, releases):
    n1, n2, n3 = hosts = cluster.hosts
    program = releases.program(releases.new)
    moving, steady = new_project(cluster, "moving"), new_project(cluster, "steady", n2)

    def define(version):
        steady.write({"key": version})
        app = service(restart="always", environment={"VERSION": version}, secrets=["key"])
        steady.define({"app": app}, secrets={"key": {"file": "key"}})

    def sources(project):
        history = json.loads(project.cli("--json", "compose", "history").stdout)
        return history["warnings"] or [item["source"]["kind"] for item in history["items"]]

    define("old")
    moving.define({"db": service(restart="always", volumes=["./data:/relative"])})
    for project in (moving, steady):
        project.up()
    moving.sh("db", "head -c 48000000 /dev/urandom >/relative/ballast; sync")
    fingerprint, started = moving.sh("db", FINGERPRINT), steady.start_times("app")

    cut_power_during_copy(cluster, moving, "--copies=2")
    install(n1, program)
    cluster.recover()
    wait_for_verdict(n1, moving, survives=True)
    eventually("the converted files", lambda: moving.sh("db", FINGERPRINT), fingerprint)

    # The last upgrade raises the level, and the sequencers then replace the old documents.
    for host in (n2, n3):
        upgrade_by_hand(host, program)
    cut_power(n1)
    cluster.recover()
    wait_for_members(hosts)
    eventually("the files", lambda: moving.sh("db", FINGERPRINT), fingerprint)
    eventually("the first source", lambda: sources(moving)[0], "existing")
    assert sources(steady) == ["existing"]
    assert (steady.up(), steady.start_times("app")) == ([], started)

    define("new")
    steady.up()
    steady.compose("down")
    steady.compose("rollback", "--wait", "1")
    assert steady.sh("app", "echo $VERSION $(cat /run/secrets/key)") == "old old"


def test_project_volume_becomes_elastic_when_the_upgrade_is_finalized(cluster, releases):
    n1, app = cluster.first, App(cluster, "shop")
    roles = app.deploy()
    holders = [roles.primary, roles.replica]
    fill = "dd if=/dev/urandom of=/data/table bs=1M count=32 conv=fsync"
    fingerprint = app.shell(n1, f"{fill}; md5sum /data/table")

    def is_elastic():
        return bool(app.volume.view()["replication"].get("elastic"))

    assert upgrade(n1, releases.good)["state"] == "complete"
    expect_no_old_daemons(cluster.hosts)
    wait_for_state(cluster.hosts, "complete")
    assert app.volume.wait_healthy() == roles
    app.expect_on(n1)
    # The previous release must still be able to serve it.
    assert not is_elastic()
    assert capacity(app, n1) <= GIB

    n1.cli("upgrade", "--finalize")
    eventually("an elastic volume", is_elastic, True)
    wait_until("a larger file system", lambda: capacity(app, n1) > 3 * GIB, TIMEOUT)
    wait_until(
        "the release of the reserved space",
        lambda: all(allocated_bytes(host, app.volume.image(host)) < GIB // 4 for host in holders),
    )
    app.expect_on(n1)
    app.shell(n1, "fallocate -l 1500M /data/reserved")
    assert app.volume.wait_healthy() == roles
    n1.cli("volume", "verify", app.volume.name)
    n1.cli("volume", "move", app.volume.name, roles.replica.name)
    app.expect_on(roles.replica)
    assert app.shell(roles.replica, "md5sum /data/table") == fingerprint


def test_each_version_is_the_primary_of_the_other(cluster, releases):
    chaos.SETUP.prepare(cluster)
    cluster.first.cli("node", "cordon", cluster.hosts[2].name)
    databases = [Postgres(cluster), Sqlite(cluster)]
    for database in databases:
        database.start(cluster.first, 2)
    mirrors = Mirrors(cluster, databases, releases.program(releases.new))
    with clients(databases, cluster.hosts):
        for stage in STAGES:
            print(stage.__name__)
            stage(mirrors)
    chaos.check_at_end(cluster, databases)
