"""Tests the .deb on a freshly booted Debian with systemd, cgroup v2 and Docker, in QEMU.

Each scenario gets a new guest. In `applications`, nginx and PostgreSQL must survive a restart of
the unit and return after a reboot; their clients run outside the guest. `maintenance` tests
`node reboot` and a shutdown of all nodes, `mirror` a replicated volume, `pressure` a memory leak
and a process flood, `shares` NFS and SMB volumes, `tunnel` the kernel's WireGuard, and `upgrade`
`starling upgrade`. `arm64` runs only when named: an arm64 guest without Docker joins two x86-64
nodes, and runs the runtime and escape tests.
"""

import argparse
import platform
import subprocess
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import host_maintenance, host_mirror, host_pressure, host_shares, host_tunnel, host_upgrade
from .arm64 import scenario as arm64
from .common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    expect,
    image_archive,
    image_name,
    run,
    run_main,
    scratch_dir,
    wait_until,
)
from .deb import package
from .host_guest import OUTSIDE_PAGE, OUTSIDE_SERVER, Guest
from .host_unit import BUSYBOX, RUN, START_TIMEOUT, UNIT, Scenario, Step, agent_pid, restart_agent

SCENARIOS = ["applications", "maintenance", "mirror", "pressure", "shares", "tunnel", "upgrade"]
IMAGES = ["nginx", "postgres"]
NGINX_PORT = 8080
POSTGRES_PORT = 5432
# A server of the guest itself listens here. A working firewall blocks it.
CONTROL_PORT = 8081
PASSWORD = "example"
ROW = "written before the reboot"
DIAGNOSTICS = [f"journalctl -n 40 -u {UNIT}", "dmesg | tail", "starling status", "starling ps -a"]
# Seconds.
FIREWALL_TIMEOUT = 120
KEEP_TIMEOUT = 1800


@dataclass(frozen=True)
class Firewall:
    enable: str
    reload: str
    disable: str


# Default settings: only SSH is open. As with Docker, a published port needs no rule from the user.
FIREWALLS = {
    "ufw": Firewall("ufw allow 22/tcp; ufw --force enable", "ufw reload", "ufw disable"),
    "firewalld": Firewall(
        "systemctl start firewalld; firewall-cmd --state",
        "firewall-cmd --reload",
        "systemctl stop firewalld",
    ),
}


def main() -> int:
    args = parse_arguments()
    if platform.machine() != "x86_64":
        raise Failure("the guest and its images are amd64; run this test on an x86_64 machine")
    ports = [NGINX_PORT, POSTGRES_PORT, CONTROL_PORT]
    if args.boot_only:
        print("booting the guest", flush=True)
        with scratch_dir() as directory, Guest(directory, ports) as guest:
            keep(guest)
        return 0
    if args.scenarios == ["arm64"]:
        return arm64.run_parts(args)
    deb = args.deb or package(args.starling)
    report = Report()
    for name in args.scenarios:
        scenario = prepare(name, args.firewall)
        print(f"booting the guest for {name}", flush=True)
        with scratch_dir() as directory, Guest(directory, ports) as guest:
            run_scenario(guest, deb, scenario, report)
            if args.keep:
                keep(guest)
    return report.finish()


def parse_arguments() -> argparse.Namespace:
    parser = argument_parser("host", __doc__)
    parser.add_argument(
        "scenarios",
        nargs="*",
        metavar="SCENARIO",
        help=f"{', '.join(SCENARIOS)} (default: all of these), or arm64",
    )
    parser.add_argument(
        "--deb", type=Path, metavar="FILE", help="install this package instead of packaging BINARY"
    )
    parser.add_argument(
        "--firewall",
        action="append",
        default=[],
        choices=FIREWALLS,
        help="also test with this firewall enabled (repeatable)",
    )
    parser.add_argument(
        "--keep",
        action="store_true",
        help=f"keep the guest for SSH afterwards, for up to {KEEP_TIMEOUT // 60} minutes",
    )
    parser.add_argument(
        "--boot-only", action="store_true", help="boot and keep a guest without Starling"
    )
    arm64.add_arguments(parser)
    args = parser.parse_args()
    arm64.check_arguments(parser, args)
    if args.boot_only and (args.scenarios or args.deb or args.firewall):
        parser.error("--boot-only runs no tests; omit the scenarios, --deb and --firewall")
    args.scenarios = args.scenarios or SCENARIOS
    for name in args.scenarios:
        if name not in (*SCENARIOS, "arm64"):
            parser.error(f"no scenario {name!r}; choose from {', '.join(SCENARIOS)}, arm64")
    if args.firewall and "applications" not in args.scenarios:
        parser.error("--firewall needs the scenario `applications`")
    if args.deb:
        args.deb = args.deb.resolve()
        if not args.deb.is_file():
            parser.error(f"{args.deb} is not a file; omit --deb to build the package")
    return args


def prepare(name: str, firewalls: list[str]) -> Scenario:
    """Install what the scenario needs on this machine, and return it."""
    if name == "maintenance":
        return host_maintenance.scenario()
    if name == "mirror":
        return host_mirror.scenario()
    if name == "pressure":
        return host_pressure.scenario()
    if name == "shares":
        return host_shares.scenario()
    if name == "tunnel":
        return host_tunnel.scenario()
    if name == "upgrade":
        return host_upgrade.scenario()
    return applications(firewalls)


def run_scenario(guest: Guest, deb: Path, scenario: Scenario, report: Report) -> None:
    setup: dict[str, Step] = {
        "the guest has cgroup v2 and Docker's firewall rules": check_guest,
        "the package installs and `up` starts the unit": partial(install, deb=deb),
        "busybox loads": partial(load_images, images=["busybox"]),
        **scenario.setup,
    }
    for name, step in {**setup, **scenario.tests}.items():
        failed = report.failed
        with report.test(name):
            step(guest)
        if report.failed > failed:
            print_diagnostics(guest, scenario)
            if name in setup:
                break


def applications(firewalls: list[str]) -> Scenario:
    apt_install("curl", "postgresql-client")
    for image in IMAGES:
        image_archive(image)
    setup: dict[str, Step] = {
        "images load": partial(load_images, images=IMAGES),
        "nginx and PostgreSQL answer from outside": start_applications,
    }
    tests: dict[str, Step] = {
        "a container reaches an outside server": check_outbound,
        "tasks keep their pids when the unit restarts": restart_unit,
        "new tasks start with memory limits after the restart": check_new_tasks,
        "nginx and the row are back after a reboot": reboot,
        "new tasks start with memory limits after the reboot": check_new_tasks,
    }
    for name in firewalls:
        tests[f"traffic passes with {name}"] = partial(check_firewall, firewall=FIREWALLS[name])
    return Scenario(setup, tests, [f"starling logs --tail 20 {job}" for job in ("web", "db")])


def check_guest(guest: Guest) -> None:
    expect("cgroup file system", guest.output("stat -fc %T /sys/fs/cgroup"), "cgroup2fs")
    guest.run("systemctl is-active docker")
    expect("policy", guest.output("iptables -S FORWARD").splitlines()[0], "-P FORWARD DROP")
    expect("outside server", guest.output(f"curl -fsSm 30 {OUTSIDE_SERVER}"), OUTSIDE_PAGE)


def install(guest: Guest, deb: Path) -> None:
    guest.upload(deb, "/tmp/starling.deb")
    guest.run("dpkg --install /tmp/starling.deb; starling up")
    expect("unit", guest.output(f"systemctl is-enabled {UNIT}"), "enabled")
    agent_pid(guest)


def load_images(guest: Guest, images: list[str]) -> None:
    for image in images:
        guest.upload(image_archive(image), "/tmp/image.tar")
        guest.run("starling image load -i /tmp/image.tar; rm /tmp/image.tar")


def start_applications(guest: Guest) -> None:
    service = f"{RUN} -d --restart always"
    guest.run(f"{service} --name web -p {NGINX_PORT}:80 {image_name('nginx')}")
    # No -v: the database lives in the image's VOLUME.
    guest.run(
        f"{service} --name db -p {POSTGRES_PORT}:5432 -e POSTGRES_PASSWORD={PASSWORD} "
        + image_name("postgres")
    )
    guest.run("starling run -d --restart always --name process --exec -- sleep 1d")
    wait_for_applications(guest, START_TIMEOUT)
    query(guest, f"CREATE TABLE notes (body text); INSERT INTO notes VALUES ('{ROW}')")


def restart_unit(guest: Guest) -> None:
    tasks = task_pids(guest)
    restart_agent(guest)
    for job in ("web", "db", "process"):
        guest.run(f"starling exec {job}.1 true")
    expect("task pids", task_pids(guest), tasks)
    check_applications(guest)


def check_new_tasks(guest: Guest) -> None:
    for command in (f"{RUN} --rm -m 32m {BUSYBOX}", "starling run --rm -m 32m --exec --"):
        allocate = f"{command} dd if=/dev/zero of=/dev/null count=1"
        guest.run(f"{allocate} bs=4M")
        result = guest.run(f"{allocate} bs=200M", check=False)
        expect(f"exit code of `{allocate} bs=200M` ({result.stderr})", result.returncode, 137)


def reboot(guest: Guest) -> None:
    guest.reboot()
    # The applications must return before any `starling` command has run.
    wait_for_applications(guest, START_TIMEOUT)
    check_applications(guest)
    check_outbound(guest)
    agent_pid(guest)
    task_pids(guest)


def check_firewall(guest: Guest, firewall: Firewall) -> None:
    guest.run(f"systemd-run --collect -u control busybox httpd -f -p {CONTROL_PORT} -h /etc")
    try:
        wait_until("the control server", lambda: get(guest, CONTROL_PORT, "hostname"))
        for change in (firewall.enable, firewall.reload):
            guest.run(change)
            wait_for_applications(guest, FIREWALL_TIMEOUT)
            wait_until(
                f"outbound traffic after `{change}`",
                lambda: fetch_outside_page(guest) == OUTSIDE_PAGE,
                FIREWALL_TIMEOUT,
                interval=2,
            )
            check_applications(guest)
            expect("reply from a closed port", get(guest, CONTROL_PORT, "hostname"), "")
    finally:
        guest.run(f"systemctl stop control; {firewall.disable}")


def check_outbound(guest: Guest) -> None:
    expect("page", fetch_outside_page(guest), OUTSIDE_PAGE)


def fetch_outside_page(guest: Guest) -> str:
    return guest.output(f"{RUN} --rm --time-limit 30s {BUSYBOX} wget -qO- {OUTSIDE_SERVER}")


def wait_for_applications(guest: Guest, timeout: float) -> None:
    wait_until("nginx", lambda: get(guest, NGINX_PORT), timeout, interval=2)
    wait_until("PostgreSQL", lambda: query(guest, "SELECT 1"), timeout, interval=2)


def check_applications(guest: Guest) -> None:
    expect("nginx serves its page", "Welcome to nginx" in get(guest, NGINX_PORT), True)
    expect("rows", query(guest, "SELECT body FROM notes"), ROW)


def task_pids(guest: Guest) -> list[str]:
    """Return each service's main pid according to the kernel. Fails if one is not running."""
    return guest.output("pgrep -ox nginx; pgrep -ox postgres; pgrep -xf 'sleep 1d'").split()


def get(guest: Guest, port: int, path: str = "") -> str:
    """Return the page at a port of the guest, or an empty string if the request fails."""
    url = f"http://127.0.0.1:{guest.ports[port]}/{path}"
    return run("curl", "-fsm", "15", "--noproxy", "*", url, check=False).stdout


def query(guest: Guest, sql: str) -> str:
    url = f"postgresql://postgres:{PASSWORD}@127.0.0.1:{guest.ports[POSTGRES_PORT]}/postgres"
    return run("psql", "-XAtc", sql, f"{url}?connect_timeout=30").stdout.strip()


def print_diagnostics(guest: Guest, scenario: Scenario) -> None:
    for command in (*DIAGNOSTICS, *scenario.diagnostics):
        result = guest.run(command, check=False)
        print(f"$ {command}\n{result.stdout}{result.stderr}", flush=True)


def keep(guest: Guest) -> None:
    for port, forwarded in guest.ports.items():
        print(f"guest port {port}: 127.0.0.1:{forwarded}")
    print(f"run a command: ssh -F {guest.ssh_config} guest COMMAND")
    print(f"stop the guest: Ctrl-C, or kill {guest.qemu.pid}", flush=True)
    try:
        guest.qemu.wait(KEEP_TIMEOUT)
    except subprocess.TimeoutExpired:
        print(f"stopping the guest after {KEEP_TIMEOUT // 60} minutes")


if __name__ == "__main__":
    run_main(main)
