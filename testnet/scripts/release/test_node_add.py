"""`node add` and remote contexts, with OpenSSH and sudo on hosts that have nothing else."""

import shlex
import shutil
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from ..common import image_archive, wait_until
from ..network.floating import ADDRESS
from ..network.lab import dropping
from .build import debug_release
from .sshd import bare_hosts


@contextmanager
def fault(host, cause, fix):
    host.shell(cause)
    yield
    host.shell(fix)


def firewall(host, rule):
    table = f"table inet test {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    return fault(host, f"nft '{table}'", "nft delete table inet test")


@pytest.mark.breadth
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
        with firewall(second, "tcp dport 7830 reject"):
            assert laptop.error(*add) == "port_closed"
        assert not second.is_installed

        # The operator port is closed, so the context falls back to SSH.
        with firewall(second, "udp dport 7828 drop"):
            laptop.cli(*add)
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
        addresses = laptop.json("context", "ls")["items"][1]["addresses"]
        assert sorted(addresses) == [f"ssh://{host.login}" for host in (first, second)]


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


def move(host, address):
    host.shell(f"ip -4 address flush dev eth0; ip address add {address}/24 dev eth0")
    return address


@pytest.mark.breadth
def test_a_context_follows_its_cluster_to_a_new_address(starling):
    with bare_hosts(starling, 1) as (laptop, [host]):
        cluster = laptop.json("node", "add", host.login)["cluster"]
        address = move(host, "192.0.2.11")
        assert laptop.error("status") == "unreachable"
        laptop.cli("--peer", address, "status")
        assert laptop.json("status")["cluster"] == cluster

        # With a DNS name, it needs no command. The laptop has its own /etc.
        names = Path("/etc/hosts")
        others = names.read_text()
        names.write_text(f"{others}\n{address} shop.test\n")
        laptop.cli("node", "add", "pi@shop.test", "-o", f"HostKeyAlias={host.address}")
        names.write_text(f"{others}\n{move(host, '192.0.2.12')} shop.test\n")
        assert laptop.json("status")["cluster"] == cluster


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
