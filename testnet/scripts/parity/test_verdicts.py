"""The verdict predicts whether a project serves after its host's loss, whatever a standby lacks."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import pytest

from ..common import Failure, expect, wait_until
from ..common.hosts import Host
from ..compose.steps import Project, http_get, new_project, service
from ..kubernetes.kubectl import stays
from ..projects.steps import project_volume, summary, wait_for_verdict
from ..volumes.steps import start_service
from .hosts import changed
from .preconditions import LEAVE_SIDE_LAN, PRECONDITIONS, Precondition, join_side_lan
from .steps import SETUP, TIMEOUT, eventually

pytestmark = pytest.mark.breadth

# How long a project must stay down after its volume has failed over and the others have returned.
DOWN_SECONDS = 5


@dataclass
class Case:
    precondition: Precondition
    project: Project
    lacking: list[Host]
    breaks_later: bool

    def __str__(self):
        hosts = [host.name for host in self.lacking]
        when = "after" if self.breaks_later else "before"
        return f"{self.project.name}: broken on {hosts} {when} up"

    def is_served_by(self, host):
        with suppress(Failure):
            return http_get(host.address, self.precondition.port) == host.name
        return False


def draw_cases(cluster, number, home, standbys, rng):
    """Each round has a precondition that is broken on both standbys, on each alone, and on none."""
    subsets = [standbys, standbys[:1], standbys[1:], []]
    subsets += rng.choices(subsets[:-1], k=len(PRECONDITIONS) - len(subsets))
    rng.shuffle(subsets)
    return [
        Case(
            precondition,
            # A project keeps its first home, so each round has its own.
            new_project(cluster, f"{precondition.name}-{number}", home),
            lacking,
            precondition.can_break_later and rng.random() < 0.5,
        )
        for precondition, lacking in zip(PRECONDITIONS, subsets, strict=True)
    ]


def start(home, case):
    case.precondition.define(case.project)
    case.project.up("--copies=2")
    wait_until(f"{case.project.name} to serve", lambda: case.is_served_by(home), TIMEOUT)


def promised(observer, home, cases):
    """Return the projects that survive, once the verdicts are final and `node impact` concurs."""
    [impact] = observer.items("node", "impact", home.name)
    verdicts = {case.project.name: summary(observer, case.project)["verdict"] for case in cases}
    expect(f"{verdicts} are final", all(it and not it["pending"] for it in verdicts.values()), True)
    survivors = {name for name, verdict in verdicts.items() if verdict["survives"]}
    moving = {job["project"] for job in impact["jobs"] if job["outcome"] == "moves"}
    expect(f"projects that move, with {verdicts}", moving, survivors)
    return survivors


def wait_for_new_primary(volume, standbys):
    def is_primary(host):
        return volume.states(host).get(host.name) == "primary"

    wait_until(f"the failover of {volume.name}", lambda: any(map(is_primary, standbys)), TIMEOUT)


def run_round(cluster, number, rng):
    home, *standbys = rng.sample(cluster.hosts, len(cluster.hosts))
    cases = draw_cases(cluster, number, home, standbys, rng)
    print(f"the home is {home.name}", *cases, sep="\n")

    def serving():
        return {case.project.name for case in cases if any(map(case.is_served_by, standbys))}

    with ExitStack() as faults:

        def break_preconditions(later):
            for case in cases:
                for host in case.lacking if case.breaks_later == later else []:
                    faults.enter_context(case.precondition.broken(host))

        for host in cluster.hosts:
            faults.enter_context(changed(host, join_side_lan(host), LEAVE_SIDE_LAN))
        break_preconditions(later=False)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda case: start(home, case), cases))
        break_preconditions(later=True)

        # One able standby is enough, because the other passes the volume on.
        survivors = {case.project.name for case in cases if len(case.lacking) < len(standbys)}
        eventually("the verdicts", lambda: promised(standbys[0], home, cases), survivors)
        home.power_off()

        eventually("the projects that serve", serving, survivors)
        for case in cases:
            wait_for_new_primary(project_volume(cluster, case.project), standbys)
        stays("the projects that serve", serving, survivors, DOWN_SECONDS)


def test_dependency_on_the_host_counts(cluster):
    host, project = cluster.first, new_project(cluster, "gateway")
    app = service(restart="always", volumes=["./data:/data"])
    project.define({"app": {**app, "extra_hosts": ["printer:host-gateway"]}})
    project.up("--copies=2")
    primary = project_volume(cluster, project).wait_healthy().primary

    def outcomes():
        [impact] = host.listed("impact", node=primary.name)
        return [job["outcome"] for job in impact["jobs"]]

    eventually("the outcome", outcomes, ["moves"])
    assert summary(host, project)["verdict"]["survives"] is False
    project.define({"app": app})
    project.up()
    wait_for_verdict(host, project, survives=True)


def test_external_volume_of_another_job_stays_plain(cluster):
    host, project = cluster.first, new_project(cluster, "tenant")
    host.cli("volume", "create", "shared", "--node", host.name)
    start_service(cluster, "other", "-v", "shared:/data")
    app = service(restart="always", volumes=["shared:/data"])
    project.define(
        {"app": app}, volumes={"shared": {"external": True}}, **{"x-starling": {"copies": 2}}
    )

    assert host.post("diff", project.as_request())["verdict"]["survives"] is False
    project.up()
    wait_for_verdict(host, project, survives=False)
    assert not cluster.volumes()["shared"].get("replication")


@pytest.mark.destroys_cluster
def test_verdicts_agree_with_the_loss(cluster, seed, size):
    rng = random.Random(seed)
    for number in range(size):
        if number:
            SETUP.reset(cluster)
        run_round(cluster, number, rng)
