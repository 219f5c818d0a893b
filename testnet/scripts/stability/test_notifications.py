"""One alert for one cause, test messages, silences, and problems that recur slowly."""

import json
import time

import pytest

from ..cluster import Cluster, Setup, load_busybox
from ..common import wait_until
from ..common.hosts import GATEWAY, partitioned, wait_for_members
from ..kubernetes.kubectl import stays
from ..network.lab import dropping
from ..operations.receivers import recorder
from ..operations.steps import api, on, problems, wait_for_problem
from ..volumes.steps import eventually
from .steps import SERVICE, idle, is_lost, submit, wait_until_running

pytestmark = pytest.mark.breadth

HOOK = "/hook"
# Seconds. A problem is sent this long after it is listed.
FIRING_DELAY = 10
# A run of a minute ends a streak of failures.
CRASH_AFTER = 62
SILENCE_MAX = 30 * 86400


def prepare(cluster):
    """Start the slow crash loop here, so that it runs during the other tests."""
    load_busybox(cluster)
    script = f"[ -e /data/started ] && sleep {CRASH_AFTER}; touch /data/started; exit 1"
    submit(cluster.first, "slow", script, SERVICE, *on(cluster.first), "--volume=slow:/data")


@pytest.fixture
def cluster_setup():
    return Setup(default_delays=True, prepare=prepare, reset=Cluster.recover)


@pytest.fixture
def server(cluster):
    with recorder() as recorded:
        cluster.first.cli("alert", "add", recorded.origin + HOOK, "--name=hook")
        yield recorded
        for receiver in cluster.first.listed("alerts"):
            cluster.first.cli("alert", "rm", receiver["name"])


def fired(server, subject):
    return [alert for alert in server.alerts(HOOK, subject) if alert["status"] == "firing"]


def test_test_message(cluster, server):
    n1 = cluster.first
    n1.cli("alert", "add", f"http://{GATEWAY}:1/", "--name=refused")
    for host in cluster.hosts:
        eventually("the receivers", lambda host=host: len(host.listed("alerts")), 2)
    report = n1.json("alert", "test", "hook")
    assert report["deliveries"] == [{"name": "hook"}]
    [alert] = server.alerts(HOOK)
    assert (alert["code"], alert["sender"]) == ("test", report["sender"])

    result = cluster.hosts[1].cli("alert", "test", "--json", check=False)
    assert result.returncode == 1
    deliveries = json.loads(result.stdout)["deliveries"]
    failed = {delivery["name"]: "error" in delivery for delivery in deliveries}
    assert failed == {"hook": False, "refused": True}
    assert len(server.alerts(HOOK)) == 2
    api(n1, "POST /v1/alert-test", {"name": "missing"}).expect("an unknown receiver", 404)


def test_silence_delays_alerts_and_not_heartbeats(cluster, server):
    n1, n2, _ = cluster.hosts
    n1.cli("alert", "add", f"{server.origin}/pulse", "--heartbeat", "--interval=5s")
    too_long = api(n1, "POST /v1/alert-silence", {"duration_s": SILENCE_MAX + 1})
    assert too_long.status in (400, 422)

    def silenced_until():
        [hook] = (item for item in n2.items("alert", "ls") if item["name"] == "hook")
        return hook.get("silenced_until")

    n1.cli("alert", "silence", "1h")
    until = wait_until("the silence", silenced_until)
    assert until / 1000 == pytest.approx(time.time() + 3600, abs=30)
    submit(n1, "broken", "sleep 0.5; exit 1", SERVICE)
    wait_for_problem(n1, "task_crashing", "broken")
    # A new agent sends nothing at first.
    pulses = len(wait_until("a heartbeat", lambda: server.at("/pulse")))
    stays("the alerts", lambda: server.alerts(HOOK), [], FIRING_DELAY + 3)
    assert len(server.at("/pulse")) > pulses

    n1.cli("alert", "silence", "0")
    wait_until("the alert", lambda: fired(server, "broken"))
    eventually("the silence", silenced_until, None)
    n1.cli("rm", "broken")


def test_lost_node_is_one_alert_with_its_effects(cluster, server):
    n1, _, n3 = cluster.hosts
    jobs = ("db", "queue")
    for job in jobs:
        submit(n1, job, idle(1001), SERVICE, *on(n3), f"--volume={job}:/data")
        wait_until_running(cluster, job, n3)
    n3.power_off()
    for job in jobs:
        assert wait_for_problem(n1, "task_pending", job)["caused_by"] == n3.name
    listed = time.monotonic()
    [alert] = wait_until("the alert", lambda: fired(server, n3.name))
    assert alert["code"] == "node_lost"
    for cause in (alert, wait_for_problem(n1, "node_lost", n3.name)):
        for job in jobs:
            assert {"code": "task_pending", "subject": job} in cause["effects"]
    time.sleep(max(0, listed + FIRING_DELAY + 3 - time.monotonic()))
    subjects = [alert["subject"] for alert in server.alerts(HOOK)]
    assert [subject for subject in subjects if subject not in ("slow", "broken")] == [n3.name]

    cluster.configure(group_alerts=False)
    submit(n1, "reader", idle(1001), SERVICE, "--volume=db:/data")
    assert wait_for_problem(n1, "task_pending", "reader")["caused_by"] == n3.name
    wait_until("an alert for the new effect", lambda: fired(server, "reader"))
    cluster.configure(group_alerts=True)


def test_flapping_node_gets_more_time_and_a_warning(cluster):
    n1, n2, _ = cluster.hosts
    cluster.configure(flap_delay_s=10)

    def seconds_until_lost():
        assert "node_flapping" not in [problem["code"] for problem in problems(n1)]
        with partitioned(n2):
            started = time.monotonic()
            wait_until("n2 to be lost", lambda: is_lost(n1, n2), interval=0.1)
            seconds = time.monotonic() - started
        wait_for_members(cluster.hosts)
        return seconds

    first, second, third = (seconds_until_lost() for _ in range(3))
    # Without the limit, the third would take twice as long as the second.
    assert first < 8 < min(second, third) and third < 16
    assert wait_for_problem(n1, "node_flapping", n2.name)["severity"] == "warning"


def test_slow_crash_loop(cluster):
    wait_for_problem(cluster.hosts[1], "task_crashing", "slow", timeout=3 * CRASH_AFTER)
    [task] = cluster.first.items("ps", "slow")
    assert task["last_end"]["streak"] == 1


def test_switch_restart_reports_no_node_as_lost(cluster, server):
    n1, _, n3 = cluster.hosts
    cluster.configure(flap_delay_s=0)
    with dropping("meta protocol { ip, ip6, arp }"):
        wait_for_problem(n3, "node_lost", n1.name)
        time.sleep(FIRING_DELAY + 5)
    wait_for_members(cluster.hosts)

    def lost():
        alerts = (alert for host in cluster.hosts for alert in fired(server, host.name))
        return [alert for alert in alerts if alert["code"] == "node_lost"]

    stays("the alerts", lost, [], FIRING_DELAY)
