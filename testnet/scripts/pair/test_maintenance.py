"""Drains, the stop of a whole cluster, and rolling reboots."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import groupby

import pytest

from ..common import wait_until
from ..common.hosts import power_off_together
from ..compose.steps import error_of, home_project, service
from ..projects.steps import project_volume, wait_for_services
from ..replication.steps import TIMEOUT
from ..volumes.steps import (
    create_volume,
    eventually,
    expect_error,
    expect_running,
    record,
    start_service,
)
from .hosts import Rebootable
from .steps import SETUP, expect_accepted, problem_codes, wait_for_problem, wait_until_protected

# Each depends on the next.
SERVICES = ["web", "api", "db"]


def start_shop(cluster):
    """A dependent takes longer to stop, so a stop of all at once records the opposite order."""

    def tier(name, seconds, *depends_on):
        stop = f"stop() {{ sleep {seconds}; {record('stops', name)}; exit; }}; trap stop TERM"
        script = f"{stop}; {record(f'{name}-starts')}; touch /tmp/up"
        check = {"test": ["CMD", "test", "-e", "/tmp/up"], "interval": "1s"}
        keys = {"volumes": ["data:/data"], "depends_on": depends_on, "healthcheck": check}
        return service(script, restart="always", stop_grace_period="60s", **keys)

    project = home_project(cluster, "shop")
    services = {"web": tier("web", 1, "api"), "api": tier("api", 0.5, "db"), "db": tier("db", 0)}
    project.define(services, volumes={"data": None})
    project.up("--copies=2")
    return project


def recorded(cluster, project, file):
    """Wait until the project is protected and runs, and return the words of a file."""
    wait_for_services(wait_until_protected(cluster, project).primary, project, SERVICES)
    return wait_until(file, lambda: project.sh("db", f"cat /data/{file}"), TIMEOUT).split()


def test_drain_and_cluster_stop_follow_depends_on(cluster, store):
    store.set(cluster.first)
    project = start_shop(cluster)
    roles = wait_until_protected(cluster, project)
    drained, other = roles.primary, roles.replica
    create_volume(cluster, "local", drained)
    start_service(cluster, "bound", "-v", "local:/data")
    expect_running(cluster, "bound", drained)

    expect_error(other, "not_safe", "node", "drain", drained.name, "--wait")
    other.cli("rm", "-f", "bound")
    other.cli("node", "drain", drained.name, "--wait")
    other.cli("node", "uncordon", drained.name)
    assert recorded(cluster, project, "stops") == SERVICES
    project_volume(cluster, project).wait_healthy(other)

    stopped = drained.json("cluster", "stop")
    assert stopped == {"stopped": sorted(cluster.names), "not_stopped": []}
    assert not any(host.is_up() or host.processes("sleep", "1d") for host in cluster.hosts)
    power_off_together(cluster.hosts)
    for host in cluster.hosts:
        host.boot()
    assert recorded(cluster, project, "stops") == SERVICES * 2


def wait_for_start(host, command):
    wait_until("the reboot", lambda: command.done() or host.read("reboot")["state"] == "running")
    assert not command.done(), command.result().stderr


def next_to_reboot(cluster):
    asking = wait_until(
        "a host to reboot", lambda: [host for host in cluster.hosts if host.wants_reboot], TIMEOUT
    )
    assert len(asking) == 1
    return asking[0]


def reboot_all(cluster, project):
    roles = wait_until_protected(cluster, project)
    rebooted = []
    with ThreadPoolExecutor(1) as pool:
        # The primary's turn is the last, so the command dies with its host before the end.
        command = pool.submit(roles.replica.cli, "node", "reboot", "--all", check=False)
        wait_for_start(roles.replica, command)
        for _ in cluster.hosts:
            host = next_to_reboot(cluster)
            assert host.processes("sleep", "1d") == []
            host.go_down()
            assert sum(len(other.processes("sleep", "1d")) for other in cluster.powered) == 3
            host.boot()
            rebooted.append(host.name)
    assert sorted(rebooted) == sorted(cluster.names)
    eventually("the reboot", lambda: cluster.first.read("reboot")["state"], "done")
    steps = cluster.first.json("node", "reboot", "--status")["nodes"]
    assert steps == [{"node": name, "step": "done", "note": None} for name in rebooted]
    assert not any(node.get("cordoned") for node in cluster.first.listed("nodes"))
    stays = list(groupby(recorded(cluster, project, "db-starts")))
    assert 1 <= len(stays) - 1 <= 2


@pytest.mark.destroys_cluster
def test_rolling_reboot(cluster, store):
    n1, n2 = cluster.hosts
    n1.allow_reboot()
    error = error_of(n1.cli("node", "reboot", "--all", "--json", check=False))
    assert error["code"] == "cannot_reboot" and n2.name in json.dumps(error)
    assert n1.read("reboot")["state"] == "none"
    n2.allow_reboot()

    store.set(n1)
    reboot_all(cluster, start_shop(cluster))


@pytest.mark.destroys_cluster
def test_reboot_halts_if_a_host_does_not_return(cluster):
    n1, n2 = cluster.hosts
    for host in cluster.hosts:
        host.allow_reboot()
    with ThreadPoolExecutor(1) as pool:
        reboot = ["node", "reboot", "--all", "--timeout=20s", "--json"]
        command = pool.submit(n2.cli, *reboot, check=False)
        wait_for_start(n2, command)
        assert next_to_reboot(cluster) is n1
        n1.go_down()
        assert error_of(command.result())["code"] == "reboot_halted"
    wait_for_problem(n2, "reboot_halted")
    assert not n2.wants_reboot and not n2.read(f"nodes/{n2.name}").get("cordoned")
    expect_accepted(n2.cli("node", "reboot", "--cancel", check=False))
    wait_until("no problem", lambda: "reboot_halted" not in problem_codes(n2))


@pytest.mark.on_request("three")
@pytest.mark.destroys_cluster
@pytest.mark.parametrize("cluster_setup", [replace(SETUP, hosts=[Rebootable] * 3)], ids=["n3"])
def test_three_hosts_reboot(cluster):
    for host in cluster.hosts:
        host.allow_reboot()
    reboot_all(cluster, start_shop(cluster))
