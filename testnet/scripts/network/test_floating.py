"""Floating addresses. n1 and n2 share a LAN, and n3 is on another."""

import json
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest

from ..common import run, wait_until
from ..common.hosts import GATEWAY
from ..kubernetes.kubectl import PORT
from ..volumes.steps import TIMEOUT, eventually, expect_error
from .floating import ADDRESS, holders, only_holder
from .kubeconfig import expect_access, released_certificate, setting, trusting_only
from .lab import dropping
from .steps import CURL, WEB_HOST, WEB_PORT, daemon_pid, nodes, sampling

pytestmark = pytest.mark.breadth

# Longer than a standby waits, and than a conflict lasts.
STEADY_SECONDS = 5


@pytest.fixture
def holder(cluster):
    """Adding the address takes seconds of probing, so it stays until the cluster is destroyed."""
    if not cluster.first.items("network", "address", "ls"):
        cluster.first.cli("network", "address", "add", ADDRESS)
        assert holders(cluster.hosts)
    return only_holder(cluster.hosts)


def standby_of(cluster, holder):
    return next(host for host in cluster.hosts[:2] if host is not holder)


def wait_until_served_by(host):
    """The client's ARP cache must follow without help."""

    def served():
        run("curl", "-fsS", "-m", "1", f"http://{ADDRESS}:{WEB_PORT}")
        [neighbour] = json.loads(run("ip", "-json", "neighbour", "show", ADDRESS).stdout)
        return int(neighbour["lladdr"][-2:], 16) == host.number

    wait_until(f"{host.name} to serve the address", served, TIMEOUT)


@contextmanager
def staying_on(cluster, host):
    yield
    until = time.monotonic() + STEADY_SECONDS
    while time.monotonic() < until:
        assert holders(cluster.hosts) == [host]
        time.sleep(0.2)


def test_kubeconfig_trusts_new_and_released_certificates(cluster, request):
    """It runs first, so that the kubeconfig and the agents are older than the address."""
    kubectl = cluster.kubectl()
    holder = request.getfixturevalue("holder")
    other = standby_of(cluster, holder)
    addresses = [ADDRESS, holder.address, other.address]
    expect_access(kubectl, *addresses)
    expect_access(trusting_only(cluster, other), other.address)

    with released_certificate(cluster, holder):
        expect_access(trusting_only(cluster, holder), holder.address, strict=False)
        later = replace(kubectl, config=cluster.scratch / "later.kubeconfig")
        later.config.write_text(other.cli("kubeconfig").stdout)
        assert setting(later, "..server") == f"https://{ADDRESS}:{PORT}"
        expect_access(later, *addresses, strict=False)


def test_serves_and_survives_its_holder(cluster, holder):
    other = standby_of(cluster, holder)
    listed = [{"address": ADDRESS, "holders": [holder.name], "standby": [other.name]}]
    eventually("the list", lambda: cluster.hosts[2].items("network", "address", "ls"), listed)
    assert nodes(run(*sampling(f"http://{ADDRESS}:{WEB_PORT}")).stdout) == cluster.names
    assert json.loads(run(*CURL, "-H", f"Host: {WEB_HOST}", ADDRESS).stdout)["for"] == GATEWAY

    with staying_on(cluster, holder):
        holder.cli("down")
        run(*holder.prefix, "kill", "-KILL", daemon_pid(holder))
        holder.up()
    assert ADDRESS not in holder.cli("node", "inspect", holder.name).stdout

    # One node of three is left, so there is no majority.
    cluster.hosts[2].power_off()
    holder.power_off()
    wait_until_served_by(other)
    expect_error(other, "address_in_use", "network", "address", "add", holder.address)
    with staying_on(cluster, other):
        cluster.recover()


def test_link_loss_and_partitions(cluster, holder):
    other = standby_of(cluster, holder)
    with dropping("meta protocol ip"), staying_on(cluster, holder):
        pass

    run("ip", "link", "set", holder.name, "down")
    wait_until_served_by(other)
    assert only_holder(cluster.hosts) is other
    run("ip", "link", "set", holder.name, "up")

    # The switch stops forwarding, but the host keeps its link. MAC addresses must not decide.
    for isolated, connected in ((other, holder), (holder, other)):
        # This namespace is the gateway, and would answer on the detached port too.
        run("ip", "link", "set", isolated.name, "nomaster", "arp", "off")
        wait_until_served_by(connected)
        time.sleep(STEADY_SECONDS)
        run("ip", "link", "set", isolated.name, "master", "lan", "arp", "on")
        with staying_on(cluster, connected):
            assert only_holder(cluster.hosts) is connected
        wait_until_served_by(connected)


def test_listeners_answer_on_it(cluster, holder):
    holder.cli("up", "--http-listen", "0.0.0.0", "--marathon-listen", "0.0.0.0:8180")
    try:
        token = holder.cli("-q", "token", "create", "--role", "viewer").stdout.strip()
        get = ["curl", "-fsSk", "-m", "5", "-H", f"Authorization: Bearer {token}"]
        status = json.loads(run(*get, f"https://{ADDRESS}:7829/v1/status").stdout)
        assert status["name"] == holder.name
        assert "apps" in json.loads(run(*get, f"http://{ADDRESS}:8180/v2/apps").stdout)
    finally:
        holder.cli("up", "--http-listen", "off", "--marathon-listen", "off")


def test_drain_hands_over(cluster, holder):
    other = standby_of(cluster, holder)
    holder.cli("node", "drain", holder.name)
    wait_until_served_by(other)
    assert only_holder(cluster.hosts) is other
    with staying_on(cluster, other):
        holder.cli("node", "uncordon", holder.name)


def test_addresses_of_others(cluster, holder):
    n1, n2, n3 = cluster.hosts
    add = ("network", "address", "add")
    for address in (GATEWAY, n2.address):
        expect_error(n3, "address_in_use", *add, address)
    for address in ("192.0.2.255", "203.0.113.7", "127.0.0.2"):
        expect_error(n1, "bad_address", *add, address)
    expect_error(n1, "name_taken", *add, ADDRESS)
    expect_error(n1, "not_found", "network", "address", "rm", "192.0.2.51")

    def is_reported():
        return any(ADDRESS in text for text in holder.read("overlay")["warnings"])

    run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lan")
    try:
        eventually("holders beside another machine", lambda: holders(cluster.hosts), [])
        eventually("a warning", is_reported, True)
    finally:
        run("ip", "address", "delete", f"{ADDRESS}/32", "dev", "lan")
    wait_until_served_by(only_holder(cluster.hosts))
    eventually("a warning", is_reported, False)


@pytest.mark.destroys_cluster
def test_removal_of_the_holder_and_of_the_address(cluster, holder):
    other = standby_of(cluster, holder)
    other.cli("node", "rm", "--force", "--keep-grants", holder.name)
    wait_until_served_by(other)
    assert only_holder(cluster.hosts) is other
    other.cli("network", "address", "rm", ADDRESS)
    eventually("holders after the removal", lambda: holders(cluster.hosts), [])
