"""The host test's scenario for `starling upgrade` on a node that has the Debian package."""

import json
from dataclasses import replace
from pathlib import Path

from . import deb
from .common import expect, scratch_dir, wait_until
from .host_disk import ADDRESS
from .host_guest import Guest
from .host_unit import BUSYBOX, RUN, START_TIMEOUT, UNIT, Scenario, agent_pid, eventually
from .release.binary import Binary, Build
from .self_upgrade.releases import CRASH, Releases

PAGE = "served by a container"
# A candidate may be unhealthy for half of its trial, and an emulated agent starts slowly.
TRIAL = "3m"


def scenario() -> Scenario:
    steps = Steps()
    setup = {
        "the node trusts the key of the test's releases": steps.prepare,
        "a container serves a route, with the kernel's WireGuard": steps.start_container,
    }
    tests = {
        "a crashing release rolls back": steps.crash,
        "a good release replaces the agent and the network daemon": steps.upgrade,
        "a reboot keeps that release": steps.reboot,
        "`apt install` of another build replaces it": steps.install_package,
    }
    return Scenario(setup, tests, ["starling upgrade", "cat /var/lib/starling/releases/state.json"])


class Steps:
    old: Build
    new: Build
    later: Build
    task: str

    def prepare(self, guest: Guest) -> None:
        with scratch_dir() as directory:
            guest.download("/usr/bin/starling", directory / "installed")
            releases = Releases(directory / "installed", directory)
            self.old, self.new, self.later = releases.old, releases.new, releases.build("later")
            for name, release in (("good", releases.good), ("crashing", releases.script(CRASH))):
                guest.run(f"mkdir /root/{name}")
                for file in release.iterdir():
                    guest.upload(file, f"/root/{name}/")
            guest.upload(_package(releases.program(self.later), directory), "/root/later.deb")
            guest.upload(releases.public_key, "/root/release.pub")
        guest.run("starling down; starling up --release-key /root/release.pub")
        agent_pid(guest)

    def start_container(self, guest: Guest) -> None:
        serve = f"echo {PAGE} >/tmp/index.html; exec httpd -f -h /tmp"
        flags = "-d --name web --replicas 1 --init --route web.test:80"
        guest.run(f"{RUN} {flags} {BUSYBOX} sh -c '{serve}'")
        self.task = _serving_task(guest)
        self._check(guest, self.old)

    def crash(self, guest: Guest) -> None:
        _upgrade(guest, "crashing", "failed")
        self._check(guest, self.old)

    def upgrade(self, guest: Guest) -> None:
        _upgrade(guest, "good", "complete")
        self._check(guest, self.new)
        expect(
            "changes to the package", guest.output("dpkg --verify starling | grep bin/ || :"), ""
        )

    def reboot(self, guest: Guest) -> None:
        guest.reboot()
        self.task = _serving_task(guest)
        self._check(guest, self.new)

    def install_package(self, guest: Guest) -> None:
        guest.run("apt-get install -y --reinstall --no-install-recommends /root/later.deb")
        self._check(guest, self.later)
        expect(
            "program", guest.output(f"readlink /proc/{agent_pid(guest)}/exe"), "/usr/bin/starling"
        )
        eventually("the upgrade's state", lambda: guest.output("starling upgrade -q"), "complete")

    def _check(self, guest: Guest, build: Build) -> None:
        def reported(command: str) -> Build:
            return Build(**json.loads(guest.output(command)))

        agent = "starling upgrade --json | jq -e '.nodes[0].build' | grep ."
        eventually("the agent's build", lambda: reported(agent), build)
        expect("the installed program's build", reported("starling version --json"), build)
        guest.run(f"systemctl show -P ExecStart {UNIT} | grep -F path=/usr/bin/starling")
        program = guest.output(f"readlink /proc/{agent_pid(guest)}/exe")
        daemons = "for pid in $(pgrep -x 'starling-(net|drain)'); do readlink /proc/$pid/exe; done"
        eventually("the network daemon's program", lambda: guest.output(daemons), program)
        tunnel = "starling network status --json | jq -r .tunnel"
        eventually("the tunnel", lambda: guest.output(tunnel), "kernel")
        expect("the container's pid", _serving_task(guest), self.task)
        guest.run(f"{RUN} --rm {BUSYBOX} true")


def _package(program: Path, directory: Path) -> Path:
    """`deb.package` would replace the cached package that other scenarios install."""
    binary = Binary.read(program)
    deb.stage(binary, binary, directory / "root")
    # A debug package has a fast compression.
    return deb.build_deb(
        replace(binary, is_debug=True), binary.build().version, directory / "root", directory
    )


def _upgrade(guest: Guest, release: str, state: str) -> None:
    guest.run(f"starling upgrade --detach --trial {TRIAL} /root/{release}")
    ended = "starling upgrade -q | grep -x -e complete -e failed"
    seen = wait_until("the upgrade to end", lambda: guest.output(ended), 3 * START_TIMEOUT, 5)
    expect("the upgrade's state", seen, state)


def _serving_task(guest: Guest) -> str:
    """Wait until the route answers, and return the pid of its server."""
    fetch = f"curl -fsSm 30 -H 'Host: web.test' http://{ADDRESS}/"
    eventually("the page", lambda: guest.output(fetch), PAGE)
    return guest.output("pgrep -oxf 'httpd -f -h /tmp'")
