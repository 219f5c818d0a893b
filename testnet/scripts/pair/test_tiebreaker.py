"""A store outside the cluster casts the third vote for two hosts."""

import json
import time

import pytest

from ..backups.repositories import initialized, minio_repository, s3_repository, sftp_repository
from ..backups.steps import configure
from ..common import wait_until
from ..compose.steps import cut_power, error_of, home_project, http_get, server
from ..network.floating import ADDRESS, holders
from ..network.lab import dropping
from ..projects.steps import (
    append,
    contents,
    project_volume,
    summary,
    wait_for_services,
    wait_for_verdict,
    without_checkout,
)
from ..replication.steps import TIMEOUT, Ticker, Volume, serve
from ..replication.tiebreaker import ELECTION, TRUST_FOR, Store, voters, wait_for_votes
from ..volumes.steps import BUSYBOX, RUN, eventually
from .steps import expect_accepted, problem_codes, wait_for_problem, wait_until_protected

SET = ["cluster", "tiebreaker", "set"]
PORT = 8080
ROWS = "/db/rows"


def test_unfit_stores_are_refused(cluster):
    n1, n2 = cluster.hosts

    def refusal(*args):
        error = error_of(n1.cli(*SET, *args, "--json", check=False))
        assert n1.json("cluster", "tiebreaker", "status")["repository"] is None
        return error["code"], json.dumps(error)

    assert refusal()[0] == "no_repository"
    assert refusal(cluster.scratch / "votes")[0] == "bad_repository"
    with sftp_repository(cluster.scratch, on=n2) as member:
        code, text = refusal(member.url, *member.credentials)
        assert code == "bad_tiebreaker" and n2.address in text
    with s3_repository(cluster.scratch) as lying:
        code, text = refusal(lying.url, *lying.credentials)
        assert code == "bad_tiebreaker" and "If-None-Match" in text


def test_loss_of_the_store_stops_nothing_and_is_a_problem(cluster):
    volume = Volume(cluster)
    primary = volume.create(cluster.first).primary
    serve(volume, primary, on_start=Ticker.SCRIPT)
    # It observes this very process, so a restart fails the test.
    ticker = Ticker(primary)
    with minio_repository(cluster.scratch) as repository:
        store = Store(repository)
        store.set(primary)
        wait_for_votes(cluster)
        with store.stopped():
            ticker.wait_for_write()
            wait_for_problem(primary, "tiebreaker_failing")
            eventually("the voters", lambda: voters(primary), [[primary.name]])
            ticker.wait_for_write()
        wait_for_votes(cluster)
        wait_until("no problem", lambda: "tiebreaker_failing" not in problem_codes(primary))
        ticker.wait_for_write()


class Site:
    """A web server with rows on a replicated volume, behind the floating address."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.rows = []
        self.project = home_project(cluster, "site")
        self.define(self.project, "first")
        self.project.up("--copies=2")
        self.checkouts = {cluster.first: self.project}
        self.checkouts[cluster.hosts[1]] = without_checkout(cluster.hosts[1], self.project)

    def define(self, checkout, version):
        page = f"{version} $STARLING_NODE"
        web = server(page, restart="always", volumes=["rows:/db"], ports=[f"{PORT}:80"])
        checkout.define({"web": web}, volumes={"rows": None})

    def expect_on(self, host, version="first"):
        """It must answer at the address, have every row, and accept another."""
        wait_for_services(host, self.project, ["web"])
        hosts = self.cluster.hosts
        eventually("the holders", lambda: [holder.name for holder in holders(hosts)], [host.name])
        eventually("the page", lambda: http_get(ADDRESS, PORT), f"{version} {host.name}")
        self.expect_rows(host)
        self.rows.append(f"{len(self.rows)}@{host.name}")
        append(self.checkouts[host], "web", [ROWS], self.rows[-1])

    def expect_rows(self, host):
        stored = wait_until("the rows", lambda: contents(self.checkouts[host], "web", [ROWS]))
        assert stored[ROWS].split() == self.rows


def scheduled_runs(host):
    """Return the runs of `tick` that this host has started on itself."""
    tasks = host.listed("tasks", all="true")
    own = [task for task in tasks if task.get("node_name") == host.name]
    return {task["job"] for task in own if task["task"].startswith("tick")}


def follow_the_verdict(cluster, project, store):
    """With backups configured, the fix is a command that needs no arguments."""
    n1 = cluster.first
    project_volume(cluster, project).wait_healthy()
    wait_for_verdict(n1, project, survives=False)
    configure(n1, initialized(store.repository))
    command = f"`starling {' '.join(SET)}`"
    wait_until("the fix", lambda: command in summary(n1, project)["verdict"]["text"])
    n1.cli(*SET)


def expect_work_to_follow(site, winner, loser):
    site.expect_on(winner)
    wait_until(
        f"{loser.name} to lose its peer",
        lambda: loser.read(f"nodes/{winner.name}")["state"] != "ready",
    )
    site.define(site.checkouts[loser], "refused")
    assert site.checkouts[loser].error("compose", "up", "-d")["code"] == "no_majority"
    lost, won = scheduled_runs(loser), scheduled_runs(winner)
    wait_until("two runs", lambda: len(scheduled_runs(winner) - won) >= 2, TIMEOUT)
    assert scheduled_runs(loser) <= lost
    expect_accepted(winner.cli("stop", "tick", check=False))
    site.define(site.checkouts[winner], "second")
    expect_accepted(site.checkouts[winner].compose("up", "-d", check=False))
    site.expect_on(winner, "second")


@pytest.mark.destroys_cluster
def test_failovers_a_partition_and_a_restored_store(cluster, store):
    cluster.first.cli("network", "address", "add", ADDRESS)
    site = Site(cluster)
    follow_the_verdict(cluster, site.project, store)
    # Without a tie-breaker, the lower id would decide in a partition.
    loser, winner = sorted(cluster.hosts, key=lambda host: host.read("status")["node"])

    for lost, survivor in ((loser, winner), (winner, loser)):
        wait_until_protected(cluster, site.project)
        cut_power(lost)
        site.expect_on(survivor)
        lost.boot()

    assert wait_until_protected(cluster, site.project).primary is loser
    loser.cli(*RUN, "-d", "--name=tick", "--cron=*/2 * * * * *", BUSYBOX, "true")
    wait_until("a run", lambda: any(map(scheduled_runs, cluster.hosts)), TIMEOUT)
    snapshot = store.snapshot()
    # The hosts still answer ARP, as two that the client reaches in one LAN would.
    with store.cut_from(loser), dropping("meta protocol ip"):
        wait_until("the vote", lambda: voters(winner) == [[winner.name]], TIMEOUT)
        voted = time.monotonic()
        expect_work_to_follow(site, winner, loser)
        time.sleep(max(0, voted + TRUST_FOR - time.monotonic()))
        winner.power_off()
        store.restore(snapshot)

    # The store has forgotten the vote, and the stale copy reaches it.
    time.sleep(ELECTION)
    assert voters(loser) != [[loser.name]]
    winner.boot()
    site.expect_rows(wait_until_protected(cluster, site.project).primary)
