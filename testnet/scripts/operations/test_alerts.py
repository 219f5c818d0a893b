"""Alerts reach real receivers once, through outages and the loss of the sending node."""

import base64
import json
import time
from dataclasses import replace

import pytest

from ..common import apt_install, image_archive, run, wait_until
from ..common.hosts import GATEWAY
from ..docker.registry import REGISTRY_PACKAGES, running_registry
from ..volumes.steps import eventually, expect_error
from .receivers import (
    BEHIND_PROXY,
    alertmanager,
    install_alertmanager,
    install_ntfy,
    ntfy,
    recorder,
    tinyproxy,
)
from .steps import (
    HEALTH_CHECKED,
    READY_CHECKED,
    SETUP,
    api,
    create_token,
    fail_checks,
    kill_agent,
    on,
    pass_checks,
    start_ready,
    uplink_down,
    wait_for_no_problem,
    wait_for_problem,
)

pytestmark = pytest.mark.breadth

TIMEOUT = 120
# A problem is sent this many seconds after it is listed, and its end after it is gone.
FIRING_DELAY = 10
RESOLVED_DELAY = 20
# The sender counts from the last time that it saw the problem.
SAMPLING_ERROR = 3
SECRET = "s3cret-part-of-the-url"
HOOK = f"/hook/{SECRET}"


def install():
    SETUP.install()
    install_alertmanager()
    install_ntfy()
    apt_install("tinyproxy-bin", *REGISTRY_PACKAGES)


@pytest.fixture
def cluster_setup():
    return replace(SETUP, install=install)


@pytest.fixture
def server(cluster):
    with recorder() as recorded:
        yield recorded


def add(host, name, url, *flags):
    host.cli("alert", "add", url, "--name", name, *flags)


def receiver(host, name):
    return next(item for item in host.items("alert", "ls") if item["name"] == name)


def sender_and_others(cluster):
    """Return the host that sends alerts, once all hosts agree on it, and then the other hosts."""

    def agreed():
        senders = {
            frozenset(item.get("sender") for item in host.listed("alerts"))
            for host in cluster.hosts
        }
        return [host for host in cluster.hosts if senders == {frozenset([host.name])}]

    [sender] = wait_until("the hosts to agree on a sender", agreed, TIMEOUT)
    return sender, *(host for host in cluster.hosts if host is not sender)


def wait_for_alerts(server, subject, *statuses):
    def arrived():
        return len(server.statuses(HOOK, subject)) >= len(statuses)

    wait_until(f"{statuses} for {subject}", arrived, TIMEOUT, interval=0.2)
    assert server.statuses(HOOK, subject) == list(statuses)
    return server.alerts(HOOK, subject)


def expect_url_hidden(cluster, stored):
    """`stored` is text that the journal does contain, which shows that the search works."""
    for host in cluster.hosts:
        for route in ("alerts", "problems", "status", "events", "metrics", "secrets", "settings"):
            assert SECRET not in api(host, f"GET /v1/{route}").expect(route, 200).text, route
        files = [file for file in host.path(host.data).iterdir() if file.is_file()]
        contents = {file.name: file.read_bytes() for file in files}
        assert [name for name, data in contents.items() if SECRET.encode() in data] == []
        assert stored.encode() in contents["journal.redb"] + contents["journal.tail"]
        assert contents["agent.log"]


def test_only_admins_manage_receivers(cluster, server):
    n1 = cluster.first
    body = {"url": server.origin + HOOK, "name": "pager"}
    admin = create_token(n1, "admin")
    assert api(n1, "POST /v1/alerts", body, admin).status // 100 == 2
    for role in (["viewer"], ["deployer"], ["deployer", "--namespace=team"]):
        token = create_token(n1, *role)
        for route, content in (
            ("POST /v1/alerts", body | {"name": "other"}),
            ("DELETE /v1/alerts/pager", None),
            ("GET /v1/alerts", None),
            ("POST /v1/syslog", {"address": f"udp://{GATEWAY}"}),
            ("DELETE /v1/syslog", None),
        ):
            api(n1, route, content, token).expect(f"{route} as {role}", 403)

    expect_error(n1, "exists", "alert", "add", server.origin, "--name", "pager")
    for invalid in (
        {"url": "no URL"},
        {"url": f"ftp://{GATEWAY}/"},
        {"format": "heartbeat", "interval_s": 1},
    ):
        assert api(n1, "POST /v1/alerts", body | {"name": "other"} | invalid).status in (400, 422)
    n1.cli("alert", "add", "-", stdin=f"{server.origin}/api/v2/alerts\n")
    formats = {item["name"]: item["format"] for item in n1.items("alert", "ls")}
    assert formats == {"pager": "webhook", "alertmanager": "alertmanager"}

    assert api(n1, "DELETE /v1/alerts/pager", token=admin).status // 100 == 2
    api(n1, "DELETE /v1/alerts/pager").expect("removing it again", 404)


# Its alert stays open, and a later test would receive the end.
@pytest.mark.destroys_cluster
@pytest.mark.parametrize("node", ["running", "off"])
def test_update_and_drain_raise_no_alert(cluster, server, node):
    add(cluster.first, "hook", server.origin + HOOK)
    add(cluster.first, "pulse", f"{server.origin}/pulse", "--heartbeat", "--interval", "5s")
    sender, other, patched = sender_and_others(cluster)
    start_ready(cluster, "web", *READY_CHECKED, replicas=3)
    start_ready(cluster, "control", *on(other), *HEALTH_CHECKED)
    # A new agent sends nothing at first.
    wait_until("a heartbeat", lambda: server.at("/pulse"), TIMEOUT)

    sender.cli("update", "web", "-e", "VERSION=2")
    sender.cli("node", "drain", patched.name, "--wait")
    if node == "off":
        patched.power_off()
        # A node that was not drained would be reported in this time.
        time.sleep(30)

    # An earlier problem would be sent before this one.
    fail_checks(other, "control")
    wait_for_alerts(server, "control", "firing")
    assert [alert["subject"] for alert in server.alerts(HOOK)] == ["control"]


def test_each_format_gets_one_alert_for_a_flapping_task(cluster, server):
    n1 = cluster.first
    with alertmanager(cluster.scratch) as manager, ntfy(cluster.scratch) as topic:
        add(n1, "hook", server.origin.replace("//", f"//ops:{SECRET}@") + HOOK)
        add(n1, "manager", manager.url, "--format", "alertmanager")
        add(n1, "phone", topic.url, "--format", "ntfy")
        add(n1, "chat", f"{server.origin}/slack", "--format", "slack")
        add(n1, "pulse", f"{server.origin}/pulse", "--heartbeat", "--interval", "5s")
        add(n1, "moved", f"{server.origin}/moved/{SECRET}")
        add(n1, "refused", f"http://{GATEWAY}:1/{SECRET}")
        added = time.time()
        sender, other, _ = sender_and_others(cluster)
        for job in ("team/flapping", "blip"):
            start_ready(cluster, job, *on(other), *HEALTH_CHECKED)

        fail_checks(other, "team/flapping")
        problem = wait_for_problem(sender, "task_unhealthy", "team/flapping")
        fail_checks(other, "blip")
        wait_for_problem(sender, "task_unhealthy", "blip")
        pass_checks(other, "blip")
        wait_for_alerts(server, "team/flapping", "firing")
        for _ in range(2):
            pass_checks(other, "team/flapping")
            wait_for_no_problem(sender, "team/flapping")
            time.sleep(2)
            fail_checks(other, "team/flapping")
            wait_for_problem(sender, "task_unhealthy", "team/flapping")
            time.sleep(2)
        repaired = time.time()
        pass_checks(other, "team/flapping")
        firing, resolved = wait_for_alerts(server, "team/flapping", "firing", "resolved")
        assert time.time() - repaired >= RESOLVED_DELAY - SAMPLING_ERROR
        assert server.alerts(HOOK, "blip") == []

        cluster_id = n1.json("status")["cluster"]
        for key in ("code", "severity", "namespace", "job", "since", "hint"):
            assert firing[key] == problem[key]
        assert firing["at"] < repaired * 1000 < resolved["at"]
        credentials = base64.b64encode(f"ops:{SECRET}".encode()).decode()
        for request in server.at(HOOK):
            body = json.loads(request.body)
            assert (body["version"], body["sender"], body["dropped"]) == (1, sender.name, 0)
            assert body["cluster"] and cluster_id.startswith(body["cluster"])
            assert request.headers["Authorization"] == f"Basic {credentials}"

        statuses = ["firing", "resolved"]
        eventually("Alertmanager", lambda: manager.statuses("team/flapping"), statuses)
        alert = manager.notified("team/flapping")[0]
        labels = {"alertname": "task_unhealthy", "severity": "critical", "namespace": "team"}
        assert alert["labels"] | labels == alert["labels"]
        assert alert["annotations"] == {"summary": firing["cause"], "description": firing["hint"]}

        eventually("ntfy's messages", lambda: len(topic.messages("team/flapping")), 2)
        start, end = topic.messages("team/flapping")
        assert firing["cause"] in start["message"]
        assert (
            start["title"] and start["message"] != end["message"] and start["tags"] != end["tags"]
        )
        assert start["priority"] > end.get("priority", 3)

        def slack_texts():
            texts = [json.loads(request.body)["text"] for request in server.at("/slack")]
            return [text for text in texts if "team/flapping" in text]

        eventually("Slack's messages", lambda: len(slack_texts()), 2)
        assert len(set(slack_texts())) == 2

        pulses = server.at("/pulse")
        assert {request.method for request in pulses} == {"GET"}
        assert 3 <= len(pulses) <= (time.time() - added) / 5 + 2

        for name in ("moved", "refused"):
            wait_for_problem(other, "alert_undelivered", name)
            assert receiver(other, name)["error"] and receiver(other, name)["queued"] >= 2
        assert server.at(f"/moved/{SECRET}") and not server.at("/target")
        # The sender records a delivery at its next step.
        eventually(
            "the delivery", lambda: receiver(other, "hook")["last_delivery"] >= resolved["at"], True
        )
        expect_url_hidden(cluster, stored="flapping")
        n1.cli("alert", "rm", "refused")
        wait_for_no_problem(other, "refused")


def test_alerts_and_pulls_use_the_clusters_proxy(cluster):
    n1, n2, n3 = cluster.hosts
    with (
        tinyproxy(cluster.scratch, SECRET) as proxy,
        recorder(BEHIND_PROXY) as server,
        running_registry(cluster.scratch, f"{BEHIND_PROXY}:5000", tls=True) as registry,
    ):
        registry.publish(image_archive("busybox"), "far")
        add(n1, "proxied", server.origin + HOOK)
        assert n2.cli("alert", "test", check=False).returncode != 0

        cluster.configure_nodes("--proxy", proxy, "--registry-ca", registry.authority)
        add(n1, "pulse", f"{server.origin}/pulse", "--heartbeat", "--interval", "5s")
        n2.cli("alert", "test", "proxied")
        assert server.alerts(HOOK)
        n3.cli("pull", f"{registry.address}/far")
        # The sender of real alerts has its own client.
        wait_until("a heartbeat", lambda: server.at("/pulse"), TIMEOUT)

    for flags in ([], ["--json"]):
        shown = n3.cli("cluster", "settings", *flags).stdout
        assert proxy.partition("@")[2] in shown and SECRET not in shown
    expect_url_hidden(cluster, stored="proxied")
    cluster.configure_nodes("--proxy=none", "--registry-ca=none")
    assert "nodes" not in n1.read("settings")


def queue_alert(cluster, job):
    """Fail the job's checks, and wait until the webhook's queue has the alert."""
    sender, other, _ = sender_and_others(cluster)
    start_ready(cluster, job, *on(other), *HEALTH_CHECKED)
    fail_checks(other, job)
    wait_for_problem(sender, "task_unhealthy", job)
    # The queue may also hold the alerts of an earlier test.
    time.sleep(FIRING_DELAY + 2)
    wait_until("a queued alert", lambda: receiver(other, "hook")["queued"], TIMEOUT)


def test_queue_survives_an_outage_and_a_restart(cluster, server):
    with uplink_down():
        add(cluster.first, "hook", server.origin + HOOK)
        queue_alert(cluster, "restarted")
        sender, other, _ = sender_and_others(cluster)
        # From here on, only the queue knows of the problem.
        pass_checks(other, "restarted")
        kill_agent(sender)
        killed = time.time()
        sender.up()
        assert server.requests == []
    firing, _ = wait_for_alerts(server, "restarted", "firing", "resolved")
    assert firing["at"] < killed * 1000


@pytest.mark.destroys_cluster
def test_another_node_reports_the_senders_death(cluster, server):
    with alertmanager(cluster.scratch) as manager:
        with uplink_down():
            add(cluster.first, "hook", server.origin + HOOK)
            add(cluster.first, "manager", manager.url, "--format", "alertmanager")
            queue_alert(cluster, "inherited")
            sender, other, third = sender_and_others(cluster)
            sender.power_off()
            pass_checks(other, "inherited")

        eventually("Alertmanager", lambda: manager.statuses(sender.name)[:1], ["firing"])
        labels = manager.notified(sender.name)[0]["labels"]
        assert (labels["alertname"], labels["node"]) == ("node_lost", sender.name)
        alerts = wait_for_alerts(server, sender.name, "firing")
        alerts += wait_for_alerts(server, "inherited", "firing", "resolved")
        successor = min(other, third, key=lambda host: host.json("status")["node"])
        assert {alert["sender"] for alert in alerts} == {successor.name}

        sender.boot()
        assert sender_and_others(cluster)[0] is successor


def test_returning_problem_stays_open_for_longer(cluster, server):
    add(cluster.first, "hook", server.origin + HOOK)
    _, other, _ = sender_and_others(cluster)
    start_ready(cluster, "relapsing", *on(other), *HEALTH_CHECKED)
    statuses = []
    for delay in (RESOLVED_DELAY, 2 * RESOLVED_DELAY):
        fail_checks(other, "relapsing")
        wait_for_alerts(server, "relapsing", *statuses, "firing")
        repaired = time.time()
        pass_checks(other, "relapsing")
        statuses += ["firing", "resolved"]
        wait_for_alerts(server, "relapsing", *statuses)
        assert delay <= time.time() - repaired + SAMPLING_ERROR < 2 * delay


@pytest.mark.destroys_cluster
def test_sender_without_an_uplink_hands_over(cluster, server):
    add(cluster.first, "hook", server.origin + HOOK)
    sender, other, _ = sender_and_others(cluster)
    run(*sender.prefix, "ip", "route", "add", "unreachable", f"{GATEWAY}/32")
    queue_alert(cluster, "stranded")
    [alert] = wait_for_alerts(server, "stranded", "firing")
    assert alert["sender"] == receiver(other, "hook")["sender"] != sender.name
