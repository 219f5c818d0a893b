"""`node add` makes full members of the kinds of host that users have."""

import json
import shutil

import pytest

from ..common import image_archive, run, wait_until
from .build import debug_release
from .host_kinds import CloudHost, Debian13Host, DropbearHost, FirewalldHost, UfwHost
from .packages import apt_repository
from .sshd import bare_hosts
from .terminal import on_terminal

pytestmark = pytest.mark.breadth

PORTS = {"7827/tcp", "7827/udp", "7828/udp", "7829/udp", "7830/tcp"}
PASSWORD = "a 'long' pa$$word"
ONLY_SSH = """table inet wall { chain input { type filter hook input priority 0; policy drop;
    ct state established,related accept; iif lo accept; tcp dport 22 accept; }; }"""
# What cloud-init's `disable_root` does.
FORCE_COMMAND = """
cd /var/lib/root/.ssh
sed -i 's/^/command="echo Log in as pi, not as root.; exit 142" /' authorized_keys
usermod --password '*' root
"""
# Argument: a repository.
USE_REPOSITORY = """
cp -r "$1" /var/lib/repository
rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/*
echo 'deb [trusted=yes] file:/var/lib/repository ./' >/etc/apt/sources.list
"""


def ready_nodes(laptop):
    return [node["name"] for node in laptop.json("node", "ls")["items"] if node["state"] == "ready"]


def contents(host):
    """Return its firewall's rules, and the files that it has added or changed, except logs."""
    files = "find upper/usr upper/etc upper/var/lib upper/var/cache data ! -type d -ls"
    return host.shell(f'cd "$1"; {files}; nft --stateless list ruleset', host.disk)


def use_a_replicated_volume(laptop, host):
    laptop.cli("image", "load", "-i", image_archive("busybox"))
    laptop.cli("volume", "create", "data", "--copies=2", "--size=64M")
    laptop.cli("run", "--rm", "-v", "data:/data", "busybox", "touch", "/data/row")
    wait_until(
        "the copies to be in sync", lambda: host.listed("volumes")[0]["replication"]["healthy"], 180
    )


def test_a_sudo_password_and_a_firewall_that_node_add_cannot_open(starling):
    with bare_hosts(starling, 1) as (laptop, [host]):
        host.shell('echo "pi ALL=(ALL) ALL" >/etc/sudoers; echo "pi:$1" | chpasswd', PASSWORD)
        host.shell('nft "$1"', ONLY_SSH)
        add = ["node", "add", host.login]
        assert laptop.error(*add) == "sudo_refused"

        refused = on_terminal(laptop, *add, passwords=["wrong", PASSWORD])
        assert refused.exit_code == 1
        assert all(port in refused.output for port in PORTS), refused.output
        assert not host.is_installed

        for number, protocol in (port.split("/") for port in PORTS):
            host.shell(f"nft add rule inet wall input {protocol} dport {number} accept")
        added = on_terminal(laptop, *add, passwords=[PASSWORD])
        assert added.exit_code == 0, added.output
        assert PASSWORD not in refused.output + added.output
        assert ready_nodes(laptop) == [host.name]


def test_the_advice_of_a_cloud_image_to_root_is_shown(starling):
    with bare_hosts(starling, 1) as (laptop, [host]):
        host.shell(FORCE_COMMAND)
        refused = on_terminal(laptop, "node", "add", f"root@{host.address}")
        assert (refused.exit_code, refused.prompts) == (1, 0)
        assert "Log in as pi, not as root." in refused.output


@pytest.mark.skipif(
    not (shutil.which("ufw") and shutil.which("firewalld")),
    reason="needs ufw and firewalld, whose installation could start a firewall on this machine",
)
def test_ufw_and_firewalld_are_opened_but_not_by_a_dry_run(starling):
    with bare_hosts(starling, [UfwHost, FirewalldHost]) as (laptop, hosts):
        ufw, firewalld = hosts
        add = ["node", "add", ufw.login, firewalld.login]
        before = [contents(host) for host in hosts]
        plans = laptop.json(*add, "--dry-run")["items"]
        assert len(plans) == 2
        assert all(port in " ".join(plan["steps"]) for plan in plans for port in PORTS), plans
        refused = json.loads(laptop.cli("--json", *add, "--no-prepare", check=False).stdout)
        assert [failed["error"]["code"] for failed in refused["failed"]] == ["port_closed"] * 2
        assert [contents(host) for host in hosts] == before
        assert [context["name"] for context in laptop.json("context", "ls")["items"]] == ["local"]

        laptop.cli(*add)
        saved = [
            ufw.shell("ufw show added"),
            firewalld.shell("firewall-cmd --permanent --list-ports"),
        ]
        assert all(set(rules.split()) >= PORTS for rules in saved), saved
        laptop.cli("cluster", "configure", "--http-listen=0.0.0.0")
        authority = laptop.home / "ca.pem"
        authority.write_text(laptop.cli("cluster", "ca").stdout)
        for host in hosts:
            get = ["curl", "-sS", "-m10", "--cacert", authority, f"https://{host.address}:7829/"]
            wait_until(f"HTTPS on {host.name}", lambda get=get: run(*get))


def test_a_release_is_installed_through_dropbear_and_without_tar(starling):
    release = debug_release(starling)
    with bare_hosts(starling, [DropbearHost]) as (laptop, [host]):
        host.shell("rm /usr/bin/tar")
        signed = [f"--release={release}", f"--release-key={release}/minisign.pub"]
        laptop.cli("node", "add", host.login, *signed)
        assert ready_nodes(laptop) == [host.name]


def test_hosts_behind_one_to_one_nat_replicate_a_volume(starling):
    with bare_hosts(starling, [CloudHost, CloudHost]) as (laptop, hosts):
        laptop.cli("node", "add", *(host.login for host in hosts))
        listed = laptop.cli("node", "ls").stdout
        assert all(host.address in listed for host in hosts), listed
        use_a_replicated_volume(laptop, hosts[0])


def test_apt_installs_what_it_can_and_the_rest_is_a_warning(starling):
    repository = apt_repository("restic")
    with bare_hosts(starling, 1) as (laptop, [host]):
        host.shell(USE_REPOSITORY, repository)
        host.shell("apt-get purge -qy restic git; rm -f /usr/local/bin/restic /usr/local/bin/git")
        before = contents(host)
        [plan] = laptop.json("node", "add", host.login, "--dry-run")["items"]
        assert any("restic" in step and "git" in step for step in plan["steps"]), plan
        assert contents(host) == before

        notes = laptop.cli("node", "add", host.login).stderr.splitlines()
        assert any("warning" in line and " git" in line for line in notes), notes
        host.shell("/usr/bin/restic version; test ! -e /usr/bin/git")
        assert ready_nodes(laptop) == [host.name]


@pytest.mark.on_request("debian_13")
def test_debian_13_gets_its_packages_and_backs_up_a_replicated_volume(starling):
    with bare_hosts(starling, [Debian13Host, Debian13Host]) as (laptop, hosts):
        assert hosts[0].shell("cat /etc/debian_version").startswith("13.")
        laptop.cli("node", "add", *(host.login for host in hosts))
        use_a_replicated_volume(laptop, hosts[0])
        hosts[0].shell("RESTIC_PASSWORD=x starling --context=local backup configure /var/lib/nas")
        assert laptop.json("backup", "run")["state"] == "complete"
        hosts[0].shell("git version")
