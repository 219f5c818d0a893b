"""A restore beside the original cluster, and the choice between histories."""

import socket
import time

import pytest

from ..common import wait_until
from ..common.hosts import GATEWAY, power_off_together
from ..compose.steps import error_of, http_get, new_project, service
from ..data.steps import expect_output, expect_rows, start_database
from ..network.floating import ADDRESS, holders, only_holder
from ..operations.receivers import recorder
from ..volumes.steps import BUSYBOX, RUN, daemon, eventually, expect_error, record, start_service
from .machines import spare_host
from .repositories import nas_repository
from .steps import back_up, backup_ids, configure, problem_codes, restore_cluster

pytestmark = pytest.mark.destroys_cluster
UNCONFINED = ("process", "hosted", "shared-web")


def stored_files(repository):
    return {path: path.stat().st_mtime_ns for path in repository.files.rglob("*")}


def callers(server):
    """Return the addresses that have connected since the last call."""
    found = set()
    while True:
        try:
            connection, (address, _) = server.accept()
        except BlockingIOError:
            return found
        connection.close()
        found.add(address)


def start_production(cluster, receiver, ports):
    n1 = cluster.first
    n1.cli("network", "address", "add", ADDRESS)
    n1.cli("network", "configure", f"--acme-directory=https://{GATEWAY}:{ports['acme']}/")
    n1.cli("syslog", "set", f"tcp://{GATEWAY}:{ports['syslog']}")
    n1.cli("alert", "add", f"{receiver.origin}/beat", "--heartbeat")
    start_database(cluster, n1)
    call = f"while sleep 1; do date; wget -qO- {receiver.origin}/call || :; done"
    published = ["-p", "published=8080,target=80,mode=ingress", "-p", "8081:80"]
    script = f"echo page >/tmp/index.html; httpd -h /tmp; {call}"
    start_service(cluster, "web", *published, "--route=site.test:80,tls=acme", on_start=script)
    start_service(cluster, "hosted", "--network=host")
    n1.cli("run", "-d", "--name=process", "--replicas=1", "--exec", "--", *daemon())
    n1.cli(*RUN, "-d", "--name=report", "--cron=* * * * *", BUSYBOX, "true")
    share = {"type": "nfs", "o": f"addr={GATEWAY},port={ports['nfs']}", "device": ":/files"}
    project, web = new_project(cluster, "shared"), service(volumes=["nas:/nas"], restart="always")
    project.define({"web": web}, volumes={"nas": {"driver_opts": share}})
    project.compose("up", "-d", "--wait-timeout=1", check=False)


def test_drill_has_no_outside_effect_until_it_is_promoted(cluster):
    receiver, servers = cluster.cleanup.enter_context(recorder()), {}
    for name in ("acme", "syslog", "nfs"):
        servers[name] = cluster.cleanup.enter_context(socket.create_server((GATEWAY, 0)))
        servers[name].setblocking(False)
    start_production(cluster, receiver, {k: v.getsockname()[1] for k, v in servers.items()})
    repository, spare = nas_repository(cluster.scratch), spare_host(cluster, 9)
    configure(cluster.first, repository)
    assert ":/files" in str(back_up(cluster.first, "partial")["failures"])
    cluster.first.cli("backup", "configure", "--exclude=:/files", "--schedule=* * * * *")
    backup = back_up(cluster.first)["id"]
    back_up(cluster.first)

    expect_error(spare, "original_running", "backup", "restore", *repository.flags)
    assert spare.listed("volumes") == []
    assert restore_cluster(spare, repository, backup, "--drill")["drill"]
    next_minute = (time.time() // 60 + 1) * 60
    expect_error(spare, "original_running", "backup", "promote")
    power_off_together(cluster.hosts)
    # The confinement must also hold from a boot on.
    spare.power_off()
    receiver.requests.clear()
    before = stored_files(repository)
    spare.boot()
    # An agent sends no alert and starts no backup in its first 20 s.
    quiet_until = max(next_minute + 3, time.time() + 25)

    expect_output(spare, "db", "cat /data/rows; wget -qO- http://web/", "old page")
    for port in (8080, 8081):
        eventually("the page", lambda port=port: http_get(spare.address, port).strip(), "page")
    for command in ("backup run", "backup prune", f"backup rm {backup}", "alert test"):
        expect_error(spare, "drill", *command.split())
    spare.cli("backup", "verify")
    time.sleep(max(0, quiet_until - time.time()))
    assert (receiver.requests, holders([spare]), stored_files(repository)) == ([], [], before)
    assert not any(spare.address in callers(server) for server in servers.values())
    assert [spare.running_on(job) for job in UNCONFINED] == [[]] * 3
    assert not any(job["name"].startswith("report-") for job in spare.items("jobs", "-a"))
    assert "drill" in problem_codes(spare)

    expect_error(spare, "newer_backup", "backup", "promote")
    spare.cli("backup", "promote", "--force")
    assert only_holder([spare]) is spare
    wait_until("requests", lambda: receiver.at("/call") and receiver.at("/beat"), 60)
    for name, server in servers.items():
        wait_until(name, lambda server=server: spare.address in callers(server), 60)
    wait_until("the other tasks", lambda: all(map(spare.running_on, UNCONFINED[:2])), 60)
    assert back_up(spare)["restored_from"][0]["id"] == backup
    expect_error(spare, "no_drill", "backup", "promote")


def test_forked_history_lists_its_choices(cluster):
    n1, repository = cluster.first, nas_repository(cluster.scratch)
    configure(n1, repository)
    start_database(cluster, n1)
    oldest, source = back_up(n1)["id"], back_up(n1)["id"]
    fork, last = spare_host(cluster, 8), spare_host(cluster, 9)
    # Without a floating address, only the original's nodes show that it runs.
    assert restore_cluster(fork, repository)["drill"]
    fork.cli("backup", "promote", "--force")
    configure(fork, repository, "--keep-last=1")
    n1.cli("exec", "db", "sh", "-ec", record("rows", "new"))
    newest, forked = back_up(n1), back_up(fork)["id"]
    assert backup_ids(n1) == [oldest, source, newest["id"], forked]
    eventually("the problem", lambda: "backup_forked" in problem_codes(fork), True)
    power_off_together([*cluster.hosts, fork])

    error = error_of(last.cli("backup", "restore", *repository.flags, "--json", check=False))
    assert error["code"] == "ambiguous"
    assert newest["id"] in str(error)
    assert forked in str(error)
    assert restore_cluster(last, repository, newest["id"], "--drill")["time"] == newest["time"]
    last.cli("backup", "promote")
    cluster.first = last
    expect_rows(cluster, "old new")
    assert last.json("backup", "restore", "--volume=ledger", "--as=again")["id"] == newest["id"]

    configure(last, repository, "--keep-last=1")
    own = back_up(last)["id"]
    assert backup_ids(last) == [source, newest["id"], forked, own]
    assert "backup_forked" not in problem_codes(last)
