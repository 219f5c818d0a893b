"""A node that may itself be cut off waits, and a replacement never harms running work."""

import time
from dataclasses import replace

import pytest

from ..cluster import ALL_CLIENTS
from ..common import run, wait_until
from ..common.hosts import Host, partitioned, power_off_together, wait_for_members
from ..kubernetes.kubectl import manifest, stays, template, workload
from ..network.lab import dropping
from ..operations.steps import api
from ..volumes.steps import BUSYBOX, eventually
from .programs import hold_memory
from .steps import (
    SERVICE,
    SmallHost,
    idle,
    is_lost,
    needs_limits,
    node_view,
    placing_on,
    sleepers,
    submit,
    wait_for_memory,
    wait_until_running,
)

pytestmark = pytest.mark.breadth

DEFAULTS = {
    "lost_after_s": 5,
    "isolation_delay_s": 60,
    "flap_delay_s": 30,
    "group_alerts": True,
    "compose_copies": 1,
    "keep_replaced_images": False,
}
# Seconds. Without a delay, a replacement runs this long after its node is lost.
TAKEOVER = 4
SHORT_DELAY = 12


def reset(cluster):
    cluster.reset()
    cluster.configure(**DEFAULTS)


SETUP = replace(ALL_CLIENTS, default_delays=True, reset=reset)


@pytest.fixture
def cluster_setup():
    return SETUP


def start_idle(cluster, host, job, number, *flags):
    with placing_on(cluster, host):
        submit(host, job, idle(number), *flags)
        wait_until_running(cluster, job, host)
    return wait_until(f"the process of {job}", lambda: sleepers(cluster, number))


def wait_until_lost(observer, *hosts):
    wait_until(
        f"{observer.name} to lose its peers",
        lambda: all(is_lost(observer, host) for host in hosts),
        timeout=20,
        interval=0.2,
    )


def test_switch_restart_starts_and_stops_nothing(cluster):
    n1, n2, n3 = cluster.hosts
    before = [
        start_idle(cluster, n1, "web", 1001, SERVICE),
        start_idle(cluster, n2, "report", 1002),
        start_idle(cluster, n3, "api", 1003, SERVICE, "--update-order=start-first"),
    ]

    def processes():
        return [sleepers(cluster, number) for number in (1001, 1002, 1003)]

    with dropping("meta protocol { ip, ip6, arp }"):
        wait_until_lost(n3, n1, n2)
        stays("the processes during the outage", processes, before, 15)
    wait_for_members(cluster.hosts)
    stays("the processes afterwards", processes, before, TAKEOVER)
    assert len(n3.items("ps", "-a")) == len(before)


def test_settings(cluster):
    n1, n2, n3 = cluster.hosts
    assert n1.json("cluster", "settings") == DEFAULTS
    for invalid in (
        {"lost_after_s": 4},
        {"lost_after_s": 3601},
        {"isolation_delay_s": 3601},
        {"flap_delay_s": 3601},
        {"flap_delay_s": -1},
    ):
        assert api(n1, "POST /v1/settings", invalid).status in (400, 422), invalid
    assert n1.read("settings") == DEFAULTS

    n1.cli("cluster", "configure", "--lost-after=20s", "--isolation-delay=1h")
    n1.cli("cluster", "configure", "--flap-delay=0", "--group-alerts=false")
    changed = DEFAULTS | {"lost_after_s": 20, "isolation_delay_s": 3600}
    changed |= {"flap_delay_s": 0, "group_alerts": False}
    eventually("the settings on another node", lambda: n2.read("settings"), changed)
    with partitioned(n3):
        stays("n3 is lost", lambda: is_lost(n2, n3), False, 7)
        wait_until_lost(n2, n3)


def test_originals_of_jobs_outlive_a_partition(cluster):
    n1, _, n3 = cluster.hosts
    cluster.configure(flap_delay_s=0)
    docker, kubectl = cluster.docker(), cluster.kubectl()

    def job(name, number):
        pods = template(name, idle(number), restartPolicy="Never", terminationGracePeriodSeconds=1)
        return workload("Job", pods, backoffLimit=0)

    with placing_on(cluster, n3):
        submit(n1, "report", idle(1001), "--rerun=on-loss")
        schedule = {
            "schedule": "* * * * *",
            "concurrencyPolicy": "Forbid",
            "jobTemplate": {"spec": job("bill", 1003)["spec"]},
        }
        kubectl.apply(job("migrate", 1002), manifest("CronJob", "bill", spec=schedule))
        once = ["--mode=replicated-job", "--restart-condition=none", "--stop-grace-period=1s"]
        docker.cli("service", "create", "-d", "--name=send", *once, BUSYBOX, "sleep", "1004")
        always = ["-d", "--restart=always", "--stop-timeout=1"]
        docker.cli("run", *always, "--name=box", BUSYBOX, "sleep", "1005")
        docker.cli("run", *always, "--name=killed", BUSYBOX, "sleep", "1006")
        replica = ["--name=scaled", "--stop-grace-period=1s", BUSYBOX, "sleep", "1007"]
        docker.cli("service", "create", "-d", *replica)
        numbers, ended = range(1001, 1006), (1006, 1007)
        wait_until("the jobs", lambda: all(sleepers(cluster, n) for n in (*numbers, *ended)), 90)

    def processes():
        return [sleepers(cluster, number) for number in numbers]

    before = processes()
    with partitioned(n3):
        eventually("hosts that run the ordinary job", lambda: len(sleepers(cluster, 1001)), 2)
        wait_until_lost(n1, n3)
        for command in (["restart", "box"], ["kill", "killed"], ["service", "scale", "scaled=0"]):
            assert "may still run" in docker.cli(*command, check=False).stderr
        assert docker.cli("start", "box", check=False).returncode == 1
        stays("the jobs without retries", lambda: processes()[1:], before[1:], TAKEOVER)
    eventually("the originals alone", processes, before)
    eventually("the stopped tasks", lambda: [sleepers(cluster, n) for n in ended], [{}, {}])
    stays("the originals", processes, before)


def test_isolated_node_starts_no_cron_run(cluster):
    n1, n2, n3 = cluster.hosts
    cluster.configure(flap_delay_s=0)

    def runs(host):
        return {job["name"] for job in host.listed("jobs", all="true")} - {"tick"}

    submit(n1, "tick", "true", "--cron=*/2 * * * * *")
    wait_until("a run", lambda: runs(n3))
    with partitioned(n3):
        wait_until_lost(n3, n1, n2)
        isolated, connected = runs(n3), runs(n1)
        wait_until("the majority's runs", lambda: len(runs(n1) - connected) >= 3)
        assert runs(n3) <= isolated


def test_node_that_boots_alone_takes_over_after_the_delay(cluster):
    n1, n2, _ = cluster.hosts
    cluster.configure(isolation_delay_s=SHORT_DELAY)
    start_idle(cluster, n2, "other", 1002, SERVICE)
    start_idle(cluster, n1, "own", 1001, SERVICE)
    n1.cli("down")
    power_off_together(cluster.hosts)
    n1.power_on()
    booted = time.monotonic()
    n1.up()
    wait_until("its own task", lambda: sleepers(cluster, 1001), SHORT_DELAY)
    wait_until("the other task", lambda: sleepers(cluster, 1002), 3 * SHORT_DELAY, interval=0.5)
    assert time.monotonic() - booted >= SHORT_DELAY


@pytest.mark.destroys_cluster
@pytest.mark.parametrize("cluster_setup", [replace(SETUP, hosts=(Host, Host))], ids=["pair"])
def test_only_the_node_with_a_carrier_takes_over(cluster):
    n1, n2 = cluster.hosts
    original = start_idle(cluster, n1, "connected", 1001, SERVICE)
    start_idle(cluster, n2, "unplugged", 1002, SERVICE)
    run("ip", "link", "set", n2.name, "down")
    wait_until("the replacement", lambda: n1.name in sleepers(cluster, 1002), 20)
    wait_until_lost(n2, n1)
    stays("the connected node's service", lambda: sleepers(cluster, 1001), original, TAKEOVER)


@needs_limits
@pytest.mark.destroys_cluster
@pytest.mark.parametrize("cluster_setup", [replace(SETUP, hosts=(SmallHost, Host))], ids=["small"])
def test_replacement_waits_for_the_memory_that_its_original_used(cluster):
    n1, n2 = cluster.hosts
    for host, job in ((n2, "large"), (n1, "resident")):
        with placing_on(cluster, host):
            submit(host, job, hold_memory(240), SERVICE)
            wait_for_memory(host, job)
    start_idle(cluster, n2, "small", 1001, SERVICE)
    wait_until("n2 to report its use", lambda: node_view(n1, n2)["details"].get("memory_used"))
    n2.power_off()
    wait_until_running(cluster, "small", n1)
    stays("the large service", lambda: n1.running_on("large"), [], TAKEOVER)
    assert not any(opinion["would_bid"] for opinion in n1.json("why", "large")["opinions"])
    [resident] = n1.items("ps", "resident")
    assert (resident["state"], resident["restarts"]) == ("running", 0)

    n1.cli("rm", "--ack=local", "resident")
    wait_until_running(cluster, "large", n1)
