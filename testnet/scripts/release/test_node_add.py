"""`node add` and remote contexts, with OpenSSH and sudo on hosts that have nothing else."""

import re
import shlex
import shutil
from contextlib import contextmanager
from dataclasses import replace

import pytest

from ..common import image_archive, run, wait_until
from ..common.hosts import wait_for_members
from ..deb import REPOSITORY
from ..network.floating import ADDRESS
from ..network.lab import dropping
from .build import debug_release
from .sshd import bare_hosts

PROJECT = """
services:
  web:
    image: busybox
    command: [httpd, -f, -h, /www]
    init: true
    restart: always
    ports: ["80:80"]
    volumes: ["data:/www/data", "./html:/www/html:ro"]
volumes:
  data:
"""
MOUNT_ETC = ["--rm", "-v", "/etc:/host", "busybox", "true"]


def commands(page, heading):
    text = (REPOSITORY / "node/docs" / page).read_text().split(f"\n## {heading}\n")[1]
    return re.findall(r"```sh\n(.*?)```", text.split("\n## ")[0], re.S)


def expect_page(path, text):
    get = ["curl", "-fsS", "--max-time", "3", f"http://{ADDRESS}/{path}"]
    wait_until(f"{path} to be {text}", lambda: run(*get).stdout == text, 180)


@contextmanager
def fault(host, cause, fix):
    host.shell(cause)
    yield
    host.shell(fix)


def firewall(host, rule):
    table = f"table inet test {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    return fault(host, f"nft '{table}'", "nft delete table inet test")


def test_the_manual_gives_an_application_that_survives_a_host(starling):
    with bare_hosts(starling, 3) as (laptop, hosts):
        add, deploy = commands("install.md", "Create a cluster")
        laptop.shell(add)
        # Stands in for Docker Hub.
        laptop.cli("image", "load", "-i", image_archive("busybox"))
        laptop.shell('printf %s "$1" >compose.yaml; mkdir html; printf one >html/page', PROJECT)
        for host in hosts:
            host.cli("up", "--http-listen", "0.0.0.0")
        wait_for_members(hosts)
        laptop.shell(deploy)
        expect_page("html/page", "one")

        colleague, job = replace(laptop, user="colleague"), replace(laptop, user="job")
        colleague.shell(*commands("remote-access.md", "SSH"))
        write = "starling exec -i app-web dd of=/www/data/row conv=fsync"
        colleague.shell(f"printf kept | {write}")
        grant, release = commands("remote-access.md", "HTTPS and CI jobs")
        laptop.shell(grant)
        for host in hosts:
            wait_until("the token to arrive", lambda host=host: host.listed("tokens"))
        untrusting = ["context", "add", "ci", f"https://{ADDRESS}:7829", "--token-file=token"]
        assert job.error(*untrusting) == "certificate"
        job.shell(f"printf two >html/page; {release}")
        expect_page("html/page", "two")
        assert job.error("node", "add", hosts[0].login) == "forbidden"
        assert job.error("run", *MOUNT_ETC) == "forbidden"
        # No node accepts that job from a remote admin, although SSH made this one root there.
        hosts[0].cli("run", *MOUNT_ETC)
        assert colleague.cli("run", "--timeout=3s", *MOUNT_ETC, check=False).returncode == 75

        [node] = wait_until("the task", lambda: hosts[0].running_on("app-web"))
        next(host for host in hosts if host.name == node).power_off()
        expect_page("data/row", "kept")
        for user in (laptop, colleague, job):
            assert len(user.json("node", "ls")["items"]) == 3


def test_each_failure_is_reported_and_the_repeat_succeeds(starling):
    release = debug_release(starling)
    with bare_hosts(starling, 2) as (laptop, (first, second)):
        signed = [f"--release-key={release}/minisign.pub", "--release"]
        add = ["node", "add", second.login, *signed, release]
        forged = shutil.copytree(release, laptop.home / "forged")
        next(forged.glob("*.deb")).write_text("another package")
        assert laptop.error(*add[:-1], forged) == "bad_release"
        laptop.shell('sed -i s/amd64/arm64/ "$1"/manifest.json', forged)
        assert laptop.error(*add[:-1], forged) == "bad_release"
        assert laptop.error(*add, "-o", "UserKnownHostsFile=/dev/null") == "unreachable"
        with fault(second, "sed -i s/^pi/other/ /etc/sudoers", "sed -i s/^other/pi/ /etc/sudoers"):
            assert laptop.error(*add) == "sudo_refused"
        uname = "/usr/local/bin/uname"
        with fault(second, f"echo echo Linux armv7l >{uname}; chmod +x {uname}", f"rm {uname}"):
            assert laptop.error(*add) == "wrong_architecture"
        with fault(second, "mount -t tmpfs -o size=1m tmpfs /var/cache", "umount /var/cache"):
            assert laptop.error(*add) == "install_failed"
        with firewall(second, "tcp dport 22 quota over 2 mbytes reject with tcp reset"):
            assert laptop.error(*add) == "unreachable"
        assert not second.is_installed

        # The operator port is closed, so the context falls back to SSH.
        with firewall(second, "udp dport 7828 drop; tcp dport 7830 reject"):
            assert laptop.error(*add) == "port_closed"
        assert "/usr/bin/starling" in second.shell("dpkg --listfiles starling").split()
        assert laptop.json("context", "ls")["items"][1]["addresses"] == [f"ssh://{second.login}"]
        stranger = replace(laptop, user="stranger")
        assert stranger.error("node", "add", first.login, second.login) == "other_cluster"
        assert not first.is_installed

        first.shell("hostname n2; echo 127.0.1.1 n2 >>/etc/hosts")
        both = ["node", "add", first.login, second.login]
        with dropping("udp dport 7829"):
            assert laptop.error(*both) == "port_closed"
        assert [node["name"] for node in laptop.json(*both)["items"]] == ["n2-2", "n2"]


@pytest.mark.breadth
def test_a_member_of_another_cluster_is_refused_also_while_it_is_down(starling):
    with bare_hosts(starling, 2) as (laptop, (first, second)):
        other = laptop.json("node", "add", "--cluster=other", second.login)["cluster"]
        laptop.cli("node", "add", "--cluster=own", first.login)
        assert laptop.error("node", "add", second.login) == "other_cluster"
        second.cli("down")
        assert laptop.error("node", "add", second.login) == "other_cluster"
        assert laptop.json("node", "add", "--cluster=own", first.login)["cluster"] != other
        assert second.json("up")["cluster"] == other


@pytest.mark.breadth
def test_contexts_follow_their_cluster_and_their_token(starling):
    with bare_hosts(starling, 2) as (laptop, (first, second)):
        laptop.cli("node", "add", first.login, second.login, "--", "--http-listen=0.0.0.0")
        laptop.cli("image", "load", "-i", image_archive("busybox"))
        colleague, job = replace(laptop, user="colleague"), replace(laptop, user="job")
        token = first.cli("token", "create", "--role=deployer", "--namespace=shop", "-q").stdout
        laptop.shell('printf %s "$1" >token; starling token ca >ca.pem', token)
        url = f"https://{first.address}:7829"
        job.shell(f"starling context add ci {url} --ca ca.pem --token-file token")
        project = "services: {web: {image: busybox, command: sleep 999, init: true}}"
        job.shell('printf %s "$1" >compose.yaml; starling compose up --wait', project)
        assert [listed["namespace"] for listed in first.listed("jobs")] == ["shop"]

        colleague.cli("context", "add", "shop", f"ssh://{second.login}")
        first.cli("node", "rm", "--force", second.name)
        wait_until("the removal", lambda: second.read("status").get("removed"))
        assert colleague.error("node", "ls") == "other_cluster"
        assert laptop.error("node", "add", second.login) == "removed"
        laptop.cli("node", "add", second.login, "--", "--new")
        assert len(colleague.json("node", "ls")["items"]) == 2


@pytest.mark.breadth
def test_a_cluster_without_containers_takes_new_and_stopped_hosts(starling):
    with bare_hosts(starling, 3) as (laptop, (first, second, third)):
        laptop.cli("node", "add", first.login, second.login)
        laptop.cli("network", "address", "add", ADDRESS)
        for host in (first, second):
            wait_until("the idle tunnel", lambda host=host: host.read("overlay").get("idle_peers"))
        assert laptop.error("node", "add", third.login, "--", "--name", first.name) == "usage"
        clone = "mkdir -p /var/lib/starling; cd /var/lib/starling; touch identity.key"
        settings = second.shell("cat /var/lib/starling/settings.json")
        clone += f"; printf %s {shlex.quote(settings)} >settings.json"
        with fault(third, clone, "rm /var/lib/starling/*"):
            assert laptop.error("node", "add", third.login) == "duplicate_identity"
        member = second.read("status")["node"]
        second.cli("down")
        added = laptop.json("node", "add", second.login, third.login, "--", "--new")["items"]
        assert [node["id"] == member for node in added] == [True, False]
