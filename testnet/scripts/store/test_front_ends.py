"""Every front end reports what runs, whichever one made the change."""

import re

import pytest

from ..data.steps import isolated
from ..volumes.steps import eventually
from .front_ends import OPEN_FILES, PRIORITY, Cli, Container, table
from .steps import (
    SHELL,
    V1,
    V2,
    V3,
    agent_down,
    concurrently,
    containers,
    deployment,
    processes,
    running,
)
from .views import Checker, Expected, expect_deployment, pod_release

pytestmark = pytest.mark.breadth


class Table(Checker):
    """Runs each step on all rows at once. Owners use the first host, and editors the second."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.cluster = cluster
        self.rows = []

    def owner(self, row):
        return row.owner(self.cluster, self.cluster.hosts[0], row)

    def editor(self, row):
        return row.editor(self.cluster, self.cluster.hosts[1], row)

    def step(self, step, action=lambda row: None):
        concurrently(action, self.rows)
        expected = {}
        for row in self.rows:
            # A stopped Deployment may keep its replica count.
            views = [view for view in row.owner.views if row.replicas or view != "deployment spec"]
            expected[row.name] = Expected(views, [[row.release] * row.replicas])
        self.check(step, expected)

    def create(self):
        self.rows = table()
        self.step("create", lambda row: self.owner(row).create())

    def update(self, release):
        def update(row):
            row.release = self.editor(row).update(release)

        self.step(f"update to {release.image}", update)

    def rewrite(self, replicas):
        self.step("the owner's scale or restart", lambda row: self.owner(row).rewrite(replicas))

    def restart_agents(self):
        for host in self.cluster.hosts[:2]:
            with agent_down(host):
                pass
        self.step("agent restart")

    def remove(self):
        concurrently(lambda row: self.editor(row).remove(), self.rows)
        self.expect_removed()

    def expect_removed(self):
        self.check("remove", {row.name: Expected(row.owner.views, []) for row in self.rows})
        hosts = self.cluster.hosts
        eventually(
            "no containers", lambda: [containers(self.cluster, host) for host in hosts], [{}] * 3
        )


def test_update_and_scale_survive_the_owners_next_write(cluster):
    with Table(cluster) as rows:
        rows.create()
        rows.update(V2)
        rows.step("scale", lambda row: rows.editor(row).scale(2))
        names = cluster.docker().column("Names", "ps")
        rows.restart_agents()
        # `docker restart` refuses one of several replicas.
        rows.step("scale down", lambda row: rows.editor(row).scale(1))
        rows.rewrite(3)
        assert {"container-cli", "container-cli.2"} <= set(names)
        for name in [row.name for row in rows.rows if row.editor is Cli]:
            assert cluster.first.json("inspect", name)[0]["priority"] == PRIORITY, name
            for process in processes(cluster, name):
                limits = (process.path / "limits").read_text()
                assert re.findall(r"open files +(\d+)", limits) == [str(OPEN_FILES)], name
        rows.remove()


def test_rollback_stop_and_removal(cluster):
    def update(row):
        row.release = rows.owner(row).update(V2)

    def roll_back(row):
        rows.editor(row).roll_back()
        row.release = V1

    with Table(cluster) as rows:
        rows.create()
        rows.step("the owner's update", update)
        rows.step("rollback", roll_back)
        rows.rewrite(2)
        rows.step("stop", lambda row: rows.editor(row).stop())
        rows.restart_agents()
        assert cluster.kubectl().names("deployments") == ["deployment-cli", "deployment-swarm"]
        rows.remove()
        # The names are free.
        rows.create()


def test_changes_on_both_sides_of_a_partition(cluster):
    def change(row):
        sides = [(rows.owner(row), V2), (rows.editor(row), V3)]
        outcomes = concurrently(lambda side: [side[0].update(side[1])], sides)
        return row.name, Expected(row.owner.views, outcomes)

    with Table(cluster) as rows:
        rows.create()
        with isolated(cluster, cluster.first):
            expected = dict(concurrently(change, rows.rows))
        rows.check("healing", expected)
        for row in rows.rows:
            row.release = running(cluster, row.name)[0]
        rows.rewrite(2)


def test_each_pod_of_a_held_rollout_shows_its_own_release(cluster):
    kubectl = cluster.kubectl()
    web = deployment("web", replicas=2)
    # Unlike those of the table, this container has an entrypoint.
    main = web["spec"]["template"]["spec"]["containers"][0]
    main |= {"command": SHELL, "args": ["web", V1.argument]}
    kubectl.apply(web)
    expect_deployment(cluster, "create", "web", [V1] * 2)
    flags = ["--canary=1", f"--image={V2.image}", f"--env=MODE={V2.mode}", "--update-monitor=100ms"]
    cluster.first.cli("update", "-d", *flags, "web", "--", "web", V2.argument)
    eventually("the canary", lambda: sorted(running(cluster, "web"), key=str), [V1, V2])

    def shown():
        return sorted(map(pod_release, kubectl.ready_pods("web", 2)), key=str)

    eventually("the pods", shown, [V1, V2])
    for pod in kubectl.ready_pods("web", 2):
        image = kubectl("exec", pod["metadata"]["name"], "--", "cat", "/image")
        assert pod_release(pod).image == pod["status"]["containerStatuses"][0]["image"] == image
    cluster.first.cli("rollout", "resume", "web")
    expect_deployment(cluster, "resume", "web", [V2] * 2)


def test_docker_stops_and_removes_the_only_replica_of_any_workload(cluster):
    docker = cluster.docker(cluster.hosts[1])

    def stop(row):
        docker.cli("stop", f"{row.name}.1")
        row.replicas = 0

    with Table(cluster) as rows:
        rows.rows = [row for row in table() if not issubclass(row.owner, Container)]
        rows.step("create", lambda row: rows.owner(row).create())
        rows.step("stop", stop)
        docker.cli("rm", *(f"{row.name}.1" for row in rows.rows))
        rows.expect_removed()
