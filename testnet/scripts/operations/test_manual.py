"""The commands of getting-started.md and recovery.md, run as they are written."""

import re
from dataclasses import replace

import pytest

from ..backups.cheap_key import replace_key
from ..backups.machines import destroy
from ..backups.repositories import S3_KEY_ID, S3_SECRET, install_rclone, s3_repository
from ..backups.steps import SETUP, wait_for_copies
from ..common import Failure, apt_install, expect, run, wait_until
from ..common.hosts import Host, power_off_together
from ..common.images import busybox_layer, write_images
from ..common.recipes import REDIS
from ..network.floating import ADDRESS
from ..volumes.steps import eventually
from .manual import Page, Site
from .receivers import recorder
from .steps import problems

pytestmark = pytest.mark.breadth

VOLUME = "visits.starling"
ALERTS = "/alerts"
TIMEOUT = 90
CREDENTIALS = {"AWS_ACCESS_KEY_ID": S3_KEY_ID, "AWS_SECRET_ACCESS_KEY": S3_SECRET}
# Debian's redis-check-rdb is the server under another name.
REDIS_FILES = r"""
cp /usr/bin/redis-cli bin/
cp /usr/bin/redis-check-rdb bin/redis-server
cp --parents $(ldd bin/redis-* | grep -o '[[:space:]]/[^ ]*' | sort -u) .
mkdir data
printf '%s\n' '#!/bin/sh' 'exec "$@" --protected-mode no' >bin/docker-entrypoint.sh
chmod +x bin/docker-entrypoint.sh
"""


def redis_archive():
    """Redis without a Debian base, because the image is copied to every host and to the backup."""
    return write_images("redis-slim", {"redis:7": ([busybox_layer(REDIS_FILES)], REDIS.config)})


def install():
    apt_install("curl", "openssl", "redis-tools", "restic")
    install_rclone()
    redis_archive()


@pytest.fixture
def cluster_setup():
    return replace(SETUP, hosts=(Host,), install=install, prepare=lambda _: None)


def visit():
    """Return the application's count, as a client in the LAN sees it."""

    def count():
        page = run("curl", "-fsS", "--max-time", "3", f"http://{ADDRESS}/").stdout
        if not (number := re.search(r"\d+", page)):
            raise Failure(f"the page has no count: {page!r}")
        return int(number[0])

    return wait_until("the application", count, TIMEOUT)


def wiki_page(host):
    return wait_until(
        "wiki", lambda: host.cli("exec", "wiki", "cat", "/pages/home").stdout, TIMEOUT
    )


def states_of(host, volume):
    return [copy["state"] for copy in host.json("volume", "inspect", volume)["copies"]]


def wait_for_no_problems(host):
    def none():
        expect(f"the problems on {host.name}", problems(host), [])
        return True

    wait_until("all problems to end", none, TIMEOUT, interval=1)


def wait_for_alert(receiver, *wanted):
    def received():
        return [(it["status"], it["code"], it["subject"]) for it in receiver.alerts(ALERTS)]

    wait_until(f"the alert {wanted}", lambda: wanted in received(), TIMEOUT)


def get_started(cluster, site):
    page = Page(site, "getting-started.md", without="Install")
    site.install("h1", "h2", "h3")
    page.run("Create a cluster")
    # Stands in for Docker Hub.
    site["h1"].load("busybox")
    site["h1"].cli("image", "load", "-i", redis_archive())
    page.run("Run jobs")
    page.run("Add a floating address")
    page.run("Deploy a Compose application")
    assert visit() == 2
    page.run("Back it up")
    page.run("Add an alert")
    assert page.remaining == []
    assert [backup["state"] for backup in site["h2"].items("backup", "ls")] == ["complete"]
    wait_for_copies(cluster, VOLUME)


def add_wiki(host):
    """The service with a plain volume that recovery.md assumes."""
    host.cli("volume", "create", "pages", "--node", host.name)
    service = ["--name=wiki", "--replicas=1", "--init", "-v", "pages:/pages"]
    host.cli("run", "-d", *service, "busybox", "sleep", "1d")
    host.cli("exec", "wiki", "sh", "-c", "printf welcome > /pages/home")


@pytest.mark.fresh_cluster
def test_getting_started_and_recovery(cluster):
    bucket = cluster.cleanup.enter_context(s3_repository(cluster.scratch))
    receiver = cluster.cleanup.enter_context(recorder())
    site = Site(cluster, {**CREDENTIALS, "ALERT_URL": receiver.origin + ALERTS})
    get_started(cluster, site)

    def file(name, path):
        return site[name].path(site[name].home / path)

    # The server caches its listings, so it must restart to see the quick key.
    bucket.server.stop()
    replace_key(bucket.files, file("h1", "backup-password").read_text().strip())
    bucket.server.start()

    page = Page(site, "recovery.md")
    add_wiki(site["h1"])
    # A count that an empty database does not reach by the requests of one wait.
    site["h1"].cli("exec", "visits-db", "redis-cli", "set", "visits", "1000")
    page.run("Before a failure")
    password = file("h1", "backup-password").read_bytes()
    identity = file("h2", "h2.tar").read_bytes()
    site["h1"].cli("exec", "visits-db", "redis-cli", "set", "visits", "2000")

    site.install("h8")
    file("h8", "backup-password").write_bytes(password)
    page.run_block("A drill")
    assert wiki_page(site["h8"]) == "welcome"
    page.run("A drill")
    destroy(site["h8"])
    site["h1"].cli("exec", "wiki", "rm", "/pages/home")
    page.run("One lost file")
    assert wiki_page(site["h1"]) == "welcome"

    assert site["h2"].running_on("visits-db") == ["h1"]
    assert receiver.alerts(ALERTS) == []
    destroy(site["h1"])
    count = visit()
    assert count > 2000
    wait_for_alert(receiver, "firing", "node_lost", "h1")
    site.install("h4")
    page.run("A dead node")
    assert wiki_page(site["h2"]) == "welcome"
    assert site["h2"].running_on("wiki") == ["h4"]
    site["h2"].cli("volume", "move", "pages", "h2")
    wait_for_copies(cluster, VOLUME)
    wait_for_no_problems(site["h2"])

    site.install("h2")
    file("h2", "h2.tar").write_bytes(identity)
    page.run_block("A dead disk")
    eventually("the volume", lambda: states_of(site["h2"], "pages"), ["missing"])
    page.run("A dead disk")
    assert wiki_page(site["h3"]) == "welcome"
    assert visit() > count
    wait_for_copies(cluster, VOLUME)
    wait_for_no_problems(site["h2"])
    wait_for_alert(receiver, "resolved", "node_lost", "h1")

    power_off_together(cluster.powered)
    site.install("h5", "h6", "h7")
    file("h5", "backup-password").write_bytes(password)
    page.run("Everything lost")
    assert 1000 < visit() < 2000
    assert wiki_page(site["h6"]) == "welcome"
    assert len(site["h6"].items("alert", "ls")) == 1
    assert page.remaining == []
