"""A team cannot take capacity from others through priorities or Mesos reservations."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from ..common import expect
from ..frameworks.framework import Raw
from ..frameworks.mesos import Node
from ..frameworks.messages import amount, launch, scalar, task
from ..frameworks.wire import Json
from ..volumes.steps import eventually
from .front_ends import Caller
from .lab import CPUS, ON_FIRST, Lab, expect_error, expect_success

pytestmark = pytest.mark.breadth

# Several auctions. A preemption that is allowed begins after the first.
OBSERVE_SECONDS = 3


def submit_large(caller: Caller, job: str, priority: int) -> None:
    """Submit a service that needs more than half of the first node."""
    namespace, name = job.split("/")
    fields = {"namespace": namespace, "name": name, "priority": priority, "replicas": 1}
    fields |= {"exec": True, "command": ["sleep", "1d"], "constraint": [ON_FIRST]}
    expect_success(job, caller.api("POST /v1/jobs", fields | {"reserve_cpu": CPUS // 2 + 1}))
    caller.lab.cleanup.callback(caller.lab.cli, "rm", "-f", job)


def expect_preemption(lab: Lab, victim: str, rival: str, preempts: bool) -> None:
    def running() -> list[str]:
        return [job for job in (victim, rival) if lab.first.running_on(job)]

    if preempts:
        eventually("the preemption", running, [rival])
        return
    time.sleep(OBSERVE_SECONDS)
    expect("running jobs", running(), [victim])
    expect("tasks that the victim has had", len(lab.first.items("ps", "-a", victim)), 1)
    # The control: the rival lacks nothing but capacity.
    lab.cli("stop", victim)
    lab.wait_until_running(rival)


@pytest.mark.parametrize(
    ("policy", "role", "owner", "preempts"),
    [
        ("unset", "deployer", "own", True),
        ("unset", "deployer", "other", False),
        ("cluster", "deployer", "other", True),
        ("never", "deployer", "own", False),
        ("never", "admin", "other", True),
    ],
)
def test_preemption(lab: Lab, policy: str, role: str, owner: str, preempts: bool) -> None:
    namespace = f"{policy}-{role}-{owner}"
    if policy != "unset":
        lab.cli("namespace", "set", namespace, f"--preemption={policy}")
    victim = f"{namespace}/victim" if owner == "own" else f"other/{namespace}"
    submit_large(Caller(lab, "default", "admin"), victim, 50)
    lab.wait_until_running(victim)
    submit_large(Caller(lab, namespace, role), f"{namespace}/rival", 100)
    expect_preemption(lab, victim, f"{namespace}/rival", preempts)


def test_team_raises_the_priority_of_an_admins_job(lab: Lab) -> None:
    admin, team = Caller(lab, "default", "admin"), Caller(lab, "team")
    submit_large(admin, "other/victim", 50)
    lab.wait_until_running("other/victim")
    submit_large(admin, "team/rival", 10)
    job = team.api("GET /v1/jobs/rival").json()
    assert job["spec"]["priority"] == 10
    change = {"spec": job["spec"] | {"priority": 100}, "over": job["generation"]}
    expect_success("the update", team.api("POST /v1/jobs/rival/update", change))
    expect_preemption(lab, "other/victim", "team/rival", preempts=False)


class Reserver(Raw):
    """A framework whose role and namespace have the same name, and a quota of 3 CPUs."""

    def __init__(self, lab: Lab, name: str) -> None:
        lab.cli("quota", "set", name, "--cpus=3")
        super().__init__(lab, lab.first, lab.deployer(name), role=name)
        self.name = name

    def resources(self, cpus: int) -> list[Json]:
        amounts = {"cpus": cpus, "mem": 64, "disk": 16}
        return [scalar(*entry, role=self.name, reservation={}) for entry in amounts.items()]

    def large_offer(self, node: Node) -> Json:
        return self.offer(node, lambda offer: amount(offer, "cpus") > CPUS / 2)

    def reserve(self, offer: Json, cpus: int) -> None:
        self.accept(offer, {"type": "RESERVE", "reserve": {"resources": self.resources(cpus)}})

    def reserved(self, node: Node) -> float:
        """Return the reserved CPUs in the node's next offer."""
        return amount(self.large_offer(node), "cpus", self.name)


def reservations(node: Node, namespace: str) -> list[Json]:
    return [item for item in node.items("reservation", "ls") if item["namespace"] == namespace]


def wait_for_usage(lab: Lab, namespace: str, cpus: int, tasks: int = 0) -> None:
    def usage(node: Node) -> tuple[int, int]:
        used = lab.used(namespace, node)
        return used.get("cpu_milli", 0), used["tasks"]

    for node in lab.nodes:
        eventually(f"the usage at {node.name}", partial(usage, node), (cpus * 1000, tasks))


def test_reservation_over_the_quota_has_no_effect(lab: Lab) -> None:
    framework = Reserver(lab, "greedy")
    steps = [(lab.first, 4, 0), (lab.first, 2, 2), (lab.first, 2, 2)]
    for node, cpus, expected in [*steps, (lab.second, 2, 0), (lab.second, 1, 1)]:
        framework.reserve(framework.large_offer(node), cpus)
        expect(f"CPUs on {node.name} after reserving {cpus}", framework.reserved(node), expected)
    wait_for_usage(lab, "greedy", 3)


def test_concurrent_reservations_stay_within_the_quota(lab: Lab) -> None:
    framework = Reserver(lab, "racing")
    offers = [framework.large_offer(node) for node in lab.nodes]
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(framework.reserve, cpus=2), offers))
    for node in lab.nodes:
        framework.large_offer(node)
    eventually("one reservation", lambda: sorted(map(framework.reserved, lab.nodes)), [0, 2])
    wait_for_usage(lab, "racing", 2)


def test_task_on_a_reservation_counts_once(lab: Lab) -> None:
    framework, node = Reserver(lab, "once"), lab.second
    framework.reserve(framework.large_offer(node), 3)
    wait_for_usage(lab, "once", 3)
    offer = framework.large_offer(node)
    framework.accept(offer, launch(offer, task("inside", resources=framework.resources(2))))
    framework.status("inside", "TASK_RUNNING")
    wait_for_usage(lab, "once", 3, tasks=1)
    framework.launch(lab.first, task("outside", "true"))
    assert framework.final_status("outside")["state"] != "TASK_FINISHED"
    framework.kill("inside")
    wait_for_usage(lab, "once", 3)


@pytest.mark.parametrize("client", [0, 1], ids=["remote", "local"])
def test_admin_frees_a_reservation(lab: Lab, client: int) -> None:
    name, home, admin = f"freed{client}", lab.second, lab.nodes[client]
    framework = Reserver(lab, name)
    offer = framework.large_offer(home)
    framework.reserve(offer, 2)
    wait_for_usage(lab, name, 2)
    framework.call("TEARDOWN")

    (item,) = reservations(admin, name)
    assert (item["node"], item["role"], item["volumes"]) == (home.name, name, [])
    assert item["resources"]["cpu_milli"] == 2000
    assert lab.api(lab.team, "GET /v1/reservations").json()["items"] == []
    reply = lab.api(lab.deployer(name), f"DELETE /v1/reservations/{item['id']}")
    expect_error("a deployer's removal", reply, 403, "forbidden")

    admin.cli("reservation", "rm", item["id"])
    wait_for_usage(lab, name, 0)
    assert [reservations(node, name) for node in lab.nodes] == [[], []]
    Raw(lab, home).offer(home, lambda freed: amount(freed, "cpus") >= amount(offer, "cpus"))
