"""A fault at any step leaves the old code on the old data, or the new code on the new."""

import random
import time
from contextlib import ExitStack, contextmanager

import pytest

from ..common import wait_until
from ..common.hosts import partitioned, power_off_together, wait_for_members
from ..network.lab import background
from ..projects.steps import project_volume, without_checkout
from .steps import CRASH, PORT, TIMEOUT, define, open_shop, ordering, revisions, state

# What the command prints when a step begins, and how often it has printed that by then.
STOP, TRIAL, RESTORE = "holding clients", "trial:", "restoring the data"
STEPS = {
    "good": [(STOP, 1), (TRIAL, 1)],
    "bad": [(STOP, 1), (TRIAL, 1), (STOP, 2), (RESTORE, 1), ("app: running", 2)],
    "rollback": [(STOP, 1), (RESTORE, 1), ("app: running", 1)],
}
FAULTS = ["power cut", "partition", "blackout"]
CASES = [(kind, step, fault) for kind in STEPS for step in STEPS[kind] for fault in FAULTS]
ALWAYS = [
    ("bad", (TRIAL, 1), "power cut"),
    ("good", (STOP, 1), "partition"),
    ("rollback", (RESTORE, 1), "blackout"),
]


@contextmanager
def failing(cluster, primary, fault):
    if fault == "partition":
        with partitioned(primary):
            yield
    elif fault == "power cut":
        primary.power_off()
        yield
        primary.boot()
    else:
        power_off_together(cluster.hosts)
        for host in cluster.hosts:
            host.boot()
        yield
    wait_for_members(cluster.hosts)


def wait_until_applied(host, project):
    def applied():
        return revisions(host, project)[-1]["state"] != "applying"

    wait_until("the end of the rollout", applied, 3 * TIMEOUT, interval=0.5)


def interrupt(cluster, project, case, number, delay):
    """Return the release that runs afterwards."""
    kind, (message, count), fault = case
    roles = project_volume(cluster, project).wait_healthy()
    before, command = state(roles.spare), ["up", "-d", "--force", "--trial=3s"]
    define(project, number, CRASH if kind == "bad" else "httpd")
    client = (
        project if roles.primary is project.client else without_checkout(roles.primary, project)
    )
    if kind == "rollback":
        client.compose("up", "-d", "--force", "--no-guard")
        command = [
            "rollback",
            "--with-data",
            "--yes",
            str(revisions(roles.spare, project)[-2]["number"]),
        ]
    addresses, log = [f"{roles.spare.address}:{PORT}"], cluster.scratch / "command.log"
    with (
        ordering(addresses, f"/cgi-bin/order?{number}", patience=20) as orders,
        background(*client.argv("compose", *command), log=log),
    ):
        wait_until(message, lambda: log.read_text().count(message) >= count, TIMEOUT, 0.01)
        known = len(orders.acknowledged)
        time.sleep(delay)
        with failing(cluster, roles.primary, fault):
            wait_until_applied(roles.spare, project)
            orders.wait_for_more()
        orders.wait_for_more()
    serving, schema, *stored = state(roles.spare)
    allowed = [before[0], str(number)] if kind == "good" else [before[0]]
    assert serving == schema and serving in allowed, (case, log.read_text())
    # A rollback by command gives up the orders from before it. One may be in flight at its start.
    kept = orders.acknowledged[known + 25 :] if kind == "rollback" else orders.acknowledged
    assert {*before[2:], *(f"{number}?{order}" for order in kept)} <= set(stored), case


@pytest.mark.fresh_cluster
def test_fault_during_an_update_or_a_rollback(cluster, seed, size):
    """With `--size 10`, it tries each fault at each step."""
    project, choices = open_shop(cluster, "interrupted"), random.Random(seed)
    cases = ALWAYS if size == 1 else choices.sample(CASES, min(3 * size, len(CASES)))
    for number, case in enumerate(cases, 2):
        print(case, flush=True)
        interrupt(cluster, project, case, number, choices.uniform(0, 1.5))


@pytest.mark.fresh_cluster
def test_failed_trial_waits_for_the_only_copy_that_has_its_checkpoint(cluster):
    project = open_shop(cluster, "lonely")
    volume = project_volume(cluster, project)
    primary, replica, spare = (roles := volume.wait_healthy()).primary, roles.replica, roles.spare
    define(project, 2, "rm /data/orders; sync -f /data; httpd")
    client = project if primary is project.client else without_checkout(primary, project)
    with ExitStack() as stack:
        with partitioned(replica):
            volume.wait_state(replica, "stale", seen_by=primary)
            log, up = cluster.scratch / "command.log", ["up", "-d", "--force", "--trial=10m"]
            stack.enter_context(background(*client.argv("compose", *up), log=log))
            wait_until("the trial", lambda: TRIAL in log.read_text(), TIMEOUT)
        volume.wait_healthy()
        primary.power_off()
    volume.wait_state(replica, "primary")
    wait_until("the failover", lambda: spare.running_on("lonely-app") == [replica.name], TIMEOUT)
    spare.cli("stop", "lonely-app")
    wait_until("the rollback", lambda: len(revisions(spare, project)) == 3, TIMEOUT)
    primary.boot()
    wait_until_applied(spare, project)
    assert state(spare) == ["1", "1", "first"]
