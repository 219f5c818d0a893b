"""Events, logs, restart reasons and earlier versions stay available after a failure."""

import json
import time
from datetime import UTC, datetime

import pytest

from ..common import wait_until
from ..volumes.steps import TIMEOUT, eventually, start_service
from .steps import api, fail_checks, kill_agent, on, start_ready, wait_until_ready

# Prints the number of this start, and fails until the sixth.
FAILS_FIVE_TIMES = """
echo >>/data/starts; start=$(wc -l </data/starts); echo start-$start
test $start -gt 5 || exit $((start + 10))
"""


def events(host):
    return [json.loads(line) for line in host.cli("events", "--json").stdout.splitlines()]


def logs(host, job, *flags):
    return host.cli("logs", job, *flags).stdout.split()


def test_events_survive_a_killed_agent_and_a_power_cut(cluster):
    n2 = cluster.hosts[1]
    start_service(cluster, "before", through=n2)
    before = events(n2)
    assert any(event.get("name") == "before" for event in before)
    # Events are synced every second.
    time.sleep(3)
    kill_agent(n2)
    n2.up()
    assert events(n2)[: len(before)] == before

    start_service(cluster, "between", through=n2)
    before = events(n2)
    time.sleep(3)
    n2.power_off()
    n2.boot()
    start_service(cluster, "after", through=n2)
    after = events(n2)
    assert after[: len(before)] == before
    assert any(event.get("name") == "after" for event in after[len(before) :])
    numbers = [event["number"] for event in after]
    assert numbers == sorted(set(numbers))


@pytest.mark.breadth
def test_crash_loop_keeps_its_first_and_latest_failures(cluster):
    n1, n2, _ = cluster.hosts
    start_service(cluster, "app", *on(n2), "-v", "state:/data", on_start=FAILS_FIVE_TIMES.strip())
    kept = ["start-1", "start-4", "start-5", "start-6"]
    eventually("the logs", lambda: logs(n1, "app"), kept)
    wait_until_ready(n1, "app")

    def expect_evidence(host):
        assert logs(host, "app") == kept
        assert logs(host, "app", "--previous") == ["start-5"]
        [task] = host.items("ps", "app")
        end = task["last_end"]
        assert (task["state"], task["restarts"]) == ("running", 5)
        assert (end["exit_code"], end["cause"]["kind"]) == (15, "exited")
        assert host.json("inspect", "app")[0]["submitted"] < end["at"] <= task["since"]
        assert "15" in end["detail"]
        for command in ("ps", "why"):
            result = host.cli(command, "app")
            assert end["detail"] in result.stdout + result.stderr

    expect_evidence(n1)
    expect_evidence(n2)
    kill_agent(n2)
    n2.up()
    wait_until_ready(n2, "app")
    expect_evidence(n2)


@pytest.mark.breadth
def test_restart_after_a_failed_health_check_names_it(cluster):
    n1, n2, _ = cluster.hosts
    check = ["--health-cmd", "! rm /tmp/broken", "--health-interval=500ms", "--health-retries=1"]
    start_ready(cluster, "app", *on(n2), *check)
    assert not n1.items("ps", "app")[0].get("last_end")
    fail_checks(n2, "app")
    end = wait_until("a restart", lambda: n1.listed("tasks", job="app")[0].get("last_end"), TIMEOUT)
    assert "health" in end["detail"], end


@pytest.mark.breadth
def test_logs_of_a_time_range(cluster):
    n1, n2, _ = cluster.hosts
    script = "echo one; sleep 2.1; echo two; sleep 2.1; echo three"
    start_service(cluster, "app", *on(n2), on_start=script)
    eventually("the logs", lambda: logs(n1, "app"), ["one", "two", "three"])
    records = map(json.loads, n2.cli("logs", "app", "--json").stdout.splitlines())
    # A whole second after each of the first two lines.
    first, second, _ = (record["at_ns"] // 10**9 + 1 for record in records)
    rfc3339 = datetime.fromtimestamp(second, UTC).isoformat()
    for host in (n1, n2):
        assert logs(host, "app", f"--since={first}") == ["two", "three"]
        assert logs(host, "app", f"--until={rfc3339}") == ["one", "two"]
        assert logs(host, "app", f"--since={first}", f"--until={second}") == ["two"]
        assert logs(host, "app", f"--until={second}", "--follow") == ["one", "two"]
        assert logs(host, "app", "--since=10m") == ["one", "two", "three"]
        assert logs(host, "app", "--until=10m") == []
        assert host.cli("logs", "app", "--previous", check=False).stdout == ""
    assert n1.cli("logs", "app", "--since=soon", check=False).returncode != 0


@pytest.mark.breadth
def test_undo_to_a_version_of_the_history(cluster):
    n1, n2, n3 = cluster.hosts
    start_ready(cluster, "web", "-e", "RELEASE=a", "--ready-cmd=true", "--ready-interval=200ms")
    n1.cli("update", "web", "-e", "RELEASE=b")
    n2.cli("update", "web", "-e", "RELEASE=c")
    eventually("the versions", lambda: len(n3.items("rollout", "history", "web")), 3)
    history = n3.items("rollout", "history", "web")
    versions = [item["version"] for item in history]
    assert versions == sorted(set(versions))
    assert [item["current"] for item in history] == [False, False, True]
    assert [item["node"] for item in history] == ["n1", "n1", "n2"]
    assert all("busybox" in item["runs"] and item["replicas"] == 1 for item in history)
    assert all(any("env" in change for change in item["changes"]) for item in history[1:])

    n3.cli("rollout", "undo", "web", "--to", str(versions[0]))
    n3.cli("rollout", "status", "web")
    assert n3.cli("exec", "web", "sh", "-c", "echo $RELEASE").stdout == "a\n"
    history = n3.items("rollout", "history", "web")
    assert api(n3, "POST /v1/jobs/web/rollback?to=99").status // 100 == 4
    assert n3.items("rollout", "history", "web") == history


@pytest.mark.breadth
def test_rollout_status_waits_for_readiness(cluster):
    ready = ["--ready-cmd", "test -e /tmp/ready", "--ready-interval", "200ms"]
    start_service(cluster, "web", *ready, on_start="sleep 2; touch /tmp/ready", replicas=2)
    cluster.first.cli("rollout", "status", "web")
    assert cluster.first.json("inspect", "web")[0]["ready"] == 2


def rollout_status(host, job, timeout=TIMEOUT):
    """Return the error code with which `rollout status` must fail."""
    result = host.cli("rollout", "status", job, "--json", check=False, timeout=timeout)
    assert result.returncode != 0, result.stdout
    return json.loads(result.stderr.splitlines()[-1])["error"]["code"]


@pytest.mark.breadth
def test_rollout_status_fails_for_crashing_and_unhealthy_services(cluster):
    check = ["--health-cmd=false", "--health-interval=500ms", "--health-on-failure=none"]
    start_service(cluster, "crashing", on_start="exit 1", replicas=2)
    start_service(cluster, "unhealthy", *check, replicas=2)
    for job in ("crashing", "unhealthy"):
        assert rollout_status(cluster.first, job) == "not_ready"


@pytest.mark.breadth
def test_rollout_status_fails_for_a_service_that_is_never_ready(cluster):
    start_service(cluster, "unready", "--ready-cmd=false")
    # A new replica has a minute to become ready.
    assert rollout_status(cluster.first, "unready", timeout=120) == "not_ready"
