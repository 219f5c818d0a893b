"""Causes each kind of problem, sees it from every node, and sees it clear.

Most problems are listed after a delay, so a test causes many and waits for them together.
"""

import re
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial

import pytest

from ..backups.machines import restic_replaced
from ..backups.repositories import path_repository, quick_repository
from ..backups.steps import configure
from ..common import Failure, expect, wait_until
from ..common.hosts import power_off_together
from ..compose.steps import new_project, service
from ..projects.steps import project_volume, summary, wait_for_verdict
from ..replication.steps import Volume
from ..volumes.steps import eventually, expect_error, start_service
from . import faults
from .faults import Expected
from .steps import (
    SETUP,
    api,
    create_token,
    on,
    problems,
    start_ready,
    wait_for_no_problem,
    wait_for_problem,
)

pytestmark = pytest.mark.breadth

# The promised time from a fault to its problem on every node.
LISTED_WITHIN = 30
TIMEOUT = 90


def install():
    SETUP.install()
    faults.install()


@pytest.fixture
def cluster_setup():
    return replace(SETUP, install=install)


@contextmanager
def watching(hosts):
    """Record when each host first lists each problem, also while the test is busy."""
    first_seen, done = {}, threading.Event()

    def poll(host):
        while not done.wait(0.5):
            with suppress(Failure):
                for problem in problems(host):
                    key = host.name, problem["code"], problem["subject"]
                    first_seen.setdefault(key, time.time())

    threads = [threading.Thread(target=poll, args=(host,)) for host in hosts]
    for thread in threads:
        thread.start()
    try:
        yield first_seen
    finally:
        done.set()
        for thread in threads:
            thread.join()


def expect_listed_in_time(hosts, expected, first_seen):
    caused = {(host.name, it.code, it.subject): it.caused for host in hosts for it in expected}
    deadline = max(caused.values()) + LISTED_WITHIN
    while time.time() < deadline and not all(key in first_seen for key in caused):
        time.sleep(0.2)
    delays = {key: round(first_seen.get(key, deadline + 1) - caused[key], 1) for key in caused}
    print(f"seconds until listed: {delays}")
    late = [key for key, delay in delays.items() if delay > LISTED_WITHIN]
    expect(f"late or absent, while {hosts[0].name} lists {problems(hosts[0])}", late, [])


def expect_described(host, expected, earliest):
    listed = problems(host)
    severities = [problem["severity"] for problem in listed]
    assert severities == sorted(severities, key=["critical", "warning"].index)
    for fault in expected:
        problem = next(filter(fault.matches, listed), None)
        assert problem, f"{host.name} no longer lists {fault}"
        assert problem | fault.fields | {"severity": fault.severity} == problem
        assert problem["cause"] and problem["hint"], problem
        assert earliest <= problem["since"] / 1000 <= time.time(), problem


def series(host, name):
    """Return the labels and the value of each sample of a metric."""
    text = api(host, "GET /v1/metrics").expect("metrics", 200).text
    samples = re.findall(rf"^{name}\{{(.*)\}} (\S+)$", text, re.MULTILINE)
    return [(dict(re.findall(r'(\w+)="(.*?)"', labels)), float(value)) for labels, value in samples]


def problem_counts(host):
    return {labels["code"]: value for labels, value in series(host, "starling_problems")}


def expect_in_status_and_metrics(host, expected):
    status, check = host.json("status")["problems"], host.cli("status", "--check", check=False)
    assert check.returncode == 1
    counts, starts = problem_counts(host), series(host, "starling_problem_start_time_seconds")
    for fault in expected:
        since = [problem["since"] / 1000 for problem in status if fault.matches(problem)]
        assert since, f"the status lacks {fault}"
        assert fault.code in check.stdout and fault.subject in check.stdout
        assert counts[fault.code] >= Counter(it.code for it in expected)[fault.code]
        exported = [value for labels, value in starts if fault.matches(labels)]
        assert min(exported) == pytest.approx(min(since), abs=1), fault


def expect_no_problems(cluster):
    for host in cluster.hosts:

        def is_clear(host=host):
            expect("problems", problems(host), [])
            return True

        wait_until(f"the problems on {host.name} to clear", is_clear, TIMEOUT)
    host = cluster.first
    eventually("status --check", lambda: host.cli("status", "--check", check=False).returncode, 0)
    assert set(problem_counts(host).values()) == {0}
    assert series(host, "starling_problem_start_time_seconds") == []


def job_samples(host, name, job):
    samples = series(host, name)
    return {labels.get("kind"): value for labels, value in samples if labels["starling_job"] == job}


def test_members_without_a_usable_restic(cluster):
    n1, project = cluster.first, new_project(cluster, "shop")
    project.define({"db": service(volumes=["rows:/data"])}, volumes={"rows": None})
    project.up("--copies=2")
    roles = project_volume(cluster, project).wait_healthy(n1)
    wait_for_verdict(n1, project, survives=True)
    old = cluster.scratch / "old-restic"
    old.write_text("#!/bin/sh\necho restic 0.12.1 compiled with go1.18.1 on linux/amd64\n")
    old.chmod(0o755)

    def lacking(host):
        listed = host.read("status").get("problems", [])
        return {it["node"]: it for it in listed if it["code"] == "requirement_missing"}

    def expect_lacking(*members):
        names = {member.name for member in members}
        for host in cluster.hosts:
            eventually(f"the status of {host.name}", lambda host=host: set(lacking(host)), names)

    with restic_replaced(roles.replica, None), restic_replaced(roles.spare, old):
        configure(n1, quick_repository(n1))
        expect_lacking(roles.replica, roles.spare)
        assert all("restic" in problem["hint"] for problem in lacking(n1).values())
        assert "0.12.1" in lacking(n1)[roles.spare.name]["cause"]
        wait_for_verdict(n1, project, survives=False)
        text = summary(n1, project)["verdict"]["text"]
        assert roles.replica.name in text and roles.spare.name not in text
    expect_lacking()
    wait_for_verdict(n1, project, survives=True)
    n1.cli("backup", "disable")
    project.compose("down", "-v")


def test_lost_node_full_disk_and_replicated_volume(cluster):
    n1 = cluster.first
    started = time.time()
    roles = Volume(cluster).create(n1)
    start_ready(cluster, "db", "-v", "data:/data")
    survivors = [n1, roles.spare]
    with watching(survivors) as first_seen, ExitStack() as repairs:
        expected = [
            repairs.enter_context(faults.filling_volume(n1, "db", "data")),
            repairs.enter_context(faults.lost_node(roles.replica)),
            Expected("volume_degraded", "warning", "data", {"namespace": "default"}),
            repairs.enter_context(faults.full_disk(roles.spare)),
        ]
        expect_listed_in_time(survivors, expected, first_seen)
        for host in survivors:
            expect_described(host, expected, started)
        expect_in_status_and_metrics(n1, expected)
    expect_no_problems(cluster)


@pytest.mark.destroys_cluster
def test_faults_of_jobs_data_and_network(cluster):
    n1, n2, n3 = cluster.hosts
    started = time.time()
    expect_no_problems(cluster)
    with watching(cluster.hosts) as first_seen, ExitStack() as repairs:
        # The faults are repaired in reverse order. A complete backup needs all the other repairs.
        causes = [
            faults.failed_backup(n2),
            faults.conflicting_updates(cluster, n3),
            faults.pending_task(cluster),
            faults.waiting_job(cluster),
            faults.stuck_rollout(cluster, n2),
            faults.unready_task(cluster, n3),
            faults.blocked_tunnel(n3),
            faults.unhealthy_task(cluster, n2, "team/unhealthy"),
            faults.crashing_task(cluster, n3),
            faults.failing_schedule(cluster, n2),
            faults.taken_port(cluster, n2),
            faults.expiring_certificate(cluster, n2),
            faults.missing_volume(cluster, n3),
            faults.filling_disk(n3),
        ]
        expected = [repairs.enter_context(cause) for cause in causes]
        expect_listed_in_time(cluster.hosts, expected, first_seen)
        for host in cluster.hosts:
            expect_described(host, expected, started)
        expect_in_status_and_metrics(n1, expected)

        for job in ("pending", "unready"):
            expect_error(n1, "not_ready", "rollout", "status", job)

        replicas = job_samples(n1, "starling_job_replicas", "unhealthy")
        assert replicas == {"wanted": 1, "running": 1, "ready": 0}
        assert job_samples(n1, "starling_job_restarts", "crashing")[None] >= 3
        disk = {labels["kind"]: value for labels, value in series(n3, "starling_node_disk_bytes")}
        assert 0 < disk["free"] < disk["capacity"] / 10

        team = create_token(n1, "viewer", "--namespace=team")
        assert [problem["subject"] for problem in problems(n1, team)] == ["team/unhealthy"]
        assert problems(n1, create_token(n1, "viewer", "--namespace=other")) == []
        assert len(problems(n1, create_token(n1, "viewer"))) >= len(expected)
        # A confined token may be refused these routes, but must not learn of other problems.
        for route in ("GET /v1/status", "GET /v1/metrics"):
            assert 'crashing"' not in api(n1, route, token=team).text.replace("task_crashing", "")
    expect_no_problems(cluster)


@pytest.mark.destroys_cluster
def test_faults_of_partitions_and_administrators(cluster):
    n1, n2, n3 = cluster.hosts
    started = time.time()
    with watching(cluster.hosts) as first_seen, ExitStack() as repairs:
        causes = [
            faults.missing_secret(cluster, n3),
            faults.split_volume(cluster, n3),
            faults.skewed_clock(cluster, n2),
            faults.failing_acme_order(cluster),
            faults.disabled_forwarding(n1),
        ]
        expected = [repairs.enter_context(cause) for cause in causes]
        expect_listed_in_time(cluster.hosts, expected, first_seen)
        expect_described(n3, expected, started)
        expect_in_status_and_metrics(n3, expected)
        # An administrator's setting is named, and not overridden.
        assert "eth0/forwarding" in n1.cli("status", "--json").stdout

        retry = partial(api, n1, "POST /v1/certificates/retry")
        outsider = create_token(n1, "deployer", "--namespace=team")
        assert retry({}, outsider).json()["hosts"] == []
        retry({"host": "site.test"}, outsider).expect("another namespace's route", 404)
        owner = create_token(n1, "deployer", "--namespace=default")
        assert "site.test" in retry({}, owner).expect("an order that fails", 409).text
    expect_no_problems(cluster)

    # Only the removed host lists its removal.
    n1.cli("node", "rm", "--force", n3.name)
    wait_for_problem(n3, "node_removed", n3.name, LISTED_WITHIN)
    n3.cli("down")
    n3.cli("join", "--new", n1.cli("invite", "-q").stdout.strip(), "--mdns=false", *n3.flags)
    expect_no_problems(cluster)


@pytest.mark.destroys_cluster
def test_late_backup(cluster):
    n1, n2, n3 = cluster.hosts
    started = time.time()
    configure(n3, path_repository(n3), schedule="* * * * *")
    # With one host left, the backup would start on time and fail.
    power_off_together(cluster.hosts)
    overdue = (time.time() // 60 + 1) * 60 + 120
    time.sleep(overdue - time.time())
    with watching([n1, n2]) as first_seen:
        cluster.recover()
        expected = [Expected("backup_late", "warning", "backups")]
        expect_listed_in_time([n1, n2], expected, first_seen)
    expect_described(n1, expected, started)
    expect_in_status_and_metrics(n1, expected)
    expect_no_problems(cluster)

    def last_complete():
        return api(n1, "GET /v1/backups/status").json().get("last_complete")

    assert wait_until("the backup to be made up", last_complete, TIMEOUT) / 1000 >= overdue


def test_crash_loop_ends_after_a_minute_of_running(cluster):
    n1, n2, _ = cluster.hosts
    fails_five_times = "echo >>/data/starts; test $(wc -l </data/starts) -gt 5"
    start_service(cluster, "flaky", *on(n2), "-v", "state:/data", on_start=fails_five_times)
    wait_for_problem(n1, "task_crashing", "flaky")
    eventually("the restarts", lambda: n1.listed("tasks", job="flaky")[0]["restarts"], 5)
    eventually("the task", lambda: n1.running_on("flaky"), ["n2"])
    time.sleep(max(0, n1.items("ps", "flaky")[0]["since"] / 1000 + 45 - time.time()))
    assert [problem["code"] for problem in problems(n1)] == ["task_crashing"]
    wait_for_no_problem(n1, "flaky")
