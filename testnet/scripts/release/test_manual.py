"""Runs the commands of install.md and remote-access.md, and then replaces every host."""

import os
import re
from dataclasses import replace

import pytest

from ..backups.cheap_key import create_repository
from ..backups.repositories import S3_KEY_ID, S3_SECRET, install_rclone, s3_repository
from ..common import apt_install, image_archive, run, wait_until
from ..common.hosts import GATEWAY, wait_for_members
from ..deb import REPOSITORY
from ..docker.registry import REGISTRY_PACKAGES, running_registry
from ..network.floating import ADDRESS
from ..operations.receivers import recorder
from .sshd import bare_hosts

pytestmark = pytest.mark.breadth

COMMANDS_MAX = 10
TIMEOUT = 180
REGISTRY = f"{GATEWAY}:5443"
SITE = "shop.internal"
# The manual's Compose file ends with its service.
DATA = """\
    command: [httpd, -f, -h, /www]
    init: true
    volumes: ["data:/www/data", "./html:/www/html:ro"]
volumes:
  data:
"""
MOUNT_ETC = ["--rm", "-v", "/etc:/host", "busybox", "true"]


def blocks(page, heading, language="sh"):
    text = (REPOSITORY / "node/docs" / page).read_text().split(f"\n## {heading}\n")[1]
    return re.findall(rf"```{language}\n(.*?)```", text.split("\n## ")[0], re.S)


def follow_the_manual(laptop, bucket, alert_url):
    commands = "".join(blocks("install.md", "Create a cluster")).splitlines()
    # One more exports the variables.
    assert len(commands) + 1 <= COMMANDS_MAX
    assert not any(re.search(r"\bssh\b|&&|; starling", command) for command in commands)
    os.environ |= {
        "AWS_ACCESS_KEY_ID": S3_KEY_ID,
        "AWS_SECRET_ACCESS_KEY": S3_SECRET,
        "ALERT_URL": alert_url,
    }
    [service] = blocks("install.md", "Create a cluster", "yaml")
    project = re.sub(r"image: .*", "image: busybox", service) + DATA
    laptop.shell('printf %s "$1" >compose.yaml; mkdir html; printf one >html/page', project)
    for command in commands:
        if command.startswith("starling compose up"):
            # Stands in for Docker Hub.
            laptop.cli("image", "load", "-i", image_archive("busybox"))
        if command.startswith("starling backup configure"):
            create_repository(bucket.files, (laptop.home / "backup-password").read_text().strip())
        laptop.shell(command)


def expect_page(laptop, path, text):
    trust = ["--cacert", laptop.home / "app/ca.pem", "--resolve", f"{SITE}:443:{ADDRESS}"]
    get = ["curl", "-fsS", "--max-time", "3", *trust, f"https://{SITE}/{path}"]
    wait_until(f"{path} to be {text}", lambda: run(*get).stdout == text, TIMEOUT)


def wait_for_failover(hosts):
    """Wait until the project's volume survives the loss of any of these hosts."""

    def is_ready(host):
        states = [volume.get("replication") for volume in host.listed("volumes")]
        return any(state and state["healthy"] and state["automatic_failover"] for state in states)

    wait_for_members(hosts)
    wait_until("the copies to be in sync", lambda: all(map(is_ready, hosts)), TIMEOUT)


def check_remote_access(laptop, colleague, job, hosts):
    colleague.shell(*blocks("remote-access.md", "SSH"))
    colleague.shell("printf kept | starling exec -i app-web dd of=/www/data/row conv=fsync")
    for host in hosts:
        wait_until("the token to arrive", lambda host=host: host.listed("tokens"))
        listener = f"https://{host.address}:7829/"
        wait_until("the listener", lambda url=listener: laptop.shell(f"curl --cacert ca.pem {url}"))
    untrusting = ["context", "add", "ci", f"https://{ADDRESS}:7829"]
    assert job.error(*untrusting, f"--token-file={laptop.home}/token") == "certificate"
    deploy_from_ci(job, "two")
    assert job.error("node", "add", hosts[0].login) == "forbidden"
    assert job.error("run", *MOUNT_ETC) == "forbidden"
    # No node accepts that job from a remote admin, although SSH made this one root there.
    hosts[0].cli("run", *MOUNT_ETC)
    assert colleague.cli("run", "--timeout=3s", *MOUNT_ETC, check=False).returncode == 75


def deploy_from_ci(job, text):
    _, deploy = blocks("remote-access.md", "HTTPS and CI jobs")
    job.shell(f"printf {text} >html/page; {deploy}")
    expect_page(job, "html/page", text)


def pull(host):
    """Each host has its own name for the image, so no other member can supply it."""
    return host.cli("image", "pull", f"{REGISTRY}/{host.name}", check=False)


def test_the_manual_gives_an_application_that_survives_each_host(starling):
    apt_install(*REGISTRY_PACKAGES)
    install_rclone()
    with (
        bare_hosts(starling, 6) as (laptop, everyone),
        s3_repository(laptop.home) as bucket,
        running_registry(laptop.home, REGISTRY, tls=True) as registry,
        recorder() as receiver,
    ):
        hosts, spares = everyone[:3], everyone[3:]
        colleague, job = replace(laptop, user="colleague"), replace(laptop, user="job")
        follow_the_manual(laptop, bucket, f"{receiver.origin}/alerts")
        expect_page(laptop, "html/page", "one")
        grant, _ = blocks("remote-access.md", "HTTPS and CI jobs")
        assert set(grant.splitlines()) <= set(
            "".join(blocks("install.md", "Create a cluster")).splitlines()
        )
        check_remote_access(laptop, colleague, job, hosts)
        for host in (hosts[0], *spares):
            registry.publish(image_archive("busybox"), host.name)
        assert pull(hosts[0]).returncode != 0
        laptop.cli("cluster", "configure", "--registry-ca", registry.authority)
        laptop.cli("backup", "run")

        [first] = wait_until("the task", lambda: hosts[0].running_on("app-web"))
        for old, new in zip(
            sorted(hosts, key=lambda host: host.name != first), spares, strict=True
        ):
            wait_for_failover(hosts)
            old.power_off()
            if old.name == first:
                expect_page(laptop, "data/row", "kept")
                for user in (laptop, colleague, job):
                    assert len(user.json("node", "ls")["items"]) == 3
            laptop.cli("node", "add", new.login)
            wait_until(
                f"{old.name} to be lost",
                lambda old=old, new=new: new.read(f"nodes/{old.name}")["state"] != "ready",
            )
            laptop.cli("node", "replace", old.name, new.name, "--if-backed-up")
            hosts = [new if host is old else host for host in hosts]

        wait_for_failover(hosts)
        expect_page(laptop, "data/row", "kept")
        deploy_from_ci(job, "three")
        assert laptop.json("backup", "run")["state"] == "complete"
        for host in hosts:
            pulled = pull(host)
            assert pulled.returncode == 0, pulled.stderr
        laptop.cli("alert", "test")
        assert "test" in [alert["code"] for alert in receiver.alerts("/alerts")]
