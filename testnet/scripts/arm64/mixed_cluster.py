"""Tests a cluster of the arm64 guest and two x86-64 hosts."""

import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from ..cluster import Cluster, Setup, load_busybox, start_cluster
from ..common import Report, expect, wait_until
from ..common.hosts import CAPACITY, Host, partitioned
from ..host_guest import Guest
from ..host_unit import START_TIMEOUT, UNIT, eventually
from ..replication.faults import PROMOTION_DELAY
from ..replication.steps import Volume, serve
from ..volumes.steps import RUN
from .disk import NAME
from .guest import ArmGuest
from .images import ARM32, MULTI_PLATFORM, image_layout

Step = Callable[[Cluster, Guest], None]

# Serves the image's architecture, and a file of many packets.
SERVER = ["sh", "-ec", "cp /etc/architecture /tmp; seq 50000 >/tmp/large; exec httpd -f -h /tmp"]
DIAGNOSTICS = f"date; journalctl -bn 60 -u {UNIT}; dmesg | tail; starling network status"

# systemd advances an earlier clock to its own build date, so QEMU's clock cannot do this.
# The kernel refuses a time that is less than the uptime.
CLOCK_UNIT = f"""
[Unit]
Before={UNIT}
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=date --set=@1000
[Install]
RequiredBy={UNIT}
"""


def run_parts(parts: Sequence[str], starling: Path, deb: Path, report: Report) -> None:
    files = [deb, image_layout(MULTI_PLATFORM), image_layout(ARM32)]
    setup: dict[str, Step] = {
        "the arm64 package installs": lambda _, guest: install(guest, deb),
        "the guest joins two x86-64 nodes": join,
        "a multi-platform image loads on both architectures": load_image,
    }
    tests = {name: step for part in parts for name, step in PARTS[part].items()}
    print("booting the guest and two x86-64 hosts", flush=True)
    with (
        start_cluster(starling, Setup(hosts=(Host, Host), prepare=load_busybox)) as cluster,
        ArmGuest(cluster.scratch, files, cpus=2) as guest,
    ):
        cluster.disable_delays()
        for name, step in (setup | tests).items():
            failed = report.failed
            with report.test(name):
                step(cluster, guest)
            if report.failed > failed:
                result = guest.run(DIAGNOSTICS, check=False)
                print(f"{cluster.describe()}\n{NAME}:\n{result.stdout}{result.stderr}", flush=True)
                if name in setup:
                    break
                cluster.recover()


def install(guest: Guest, deb: Path) -> None:
    expect("cgroup file system", guest.output("stat -fc %T /sys/fs/cgroup"), "cgroup2fs")
    guest.run(shlex.join(["dpkg", "--install", str(deb)]))
    expect("package", guest.output("dpkg-query -Wf '${Architecture}' starling"), "arm64")


def join(cluster: Cluster, guest: Guest) -> None:
    token = cluster.first.cli("invite", "-q").stdout.strip()
    # `check_unshare` runs its controls without seccomp.
    flags = ["--name", NAME, "--mdns=false", "--trust-jobs", *CAPACITY]
    guest.run(shlex.join(["starling", "join", token, *flags]))
    guest.run(f"systemctl is-active {UNIT}")
    wait_for_guest(cluster)
    eventually(
        "the guest's platform",
        lambda: cluster.first.read(f"nodes/{NAME}").get("details", {}).get("platform"),
        "linux/aarch64",
    )


def load_image(cluster: Cluster, guest: Guest) -> None:
    load = ["image", "load", "-i", str(image_layout(MULTI_PLATFORM))]
    for host in cluster.hosts:
        host.cli(*load)
    guest.run(shlex.join(["starling", *load]))


def check_service(cluster: Cluster, _: Guest) -> None:
    host = cluster.first
    start_server(host, "web", MULTI_PLATFORM, "--global")
    eventually("web's nodes", lambda: set(host.running_on("web")), {NAME, *cluster.names})
    tasks = {task["node_name"]: task["task"] for task in host.listed("tasks", job="web")}
    for name in cluster.names:
        expect_download(host, tasks[name], tasks[NAME], "arm64")
        expect_download(host, tasks[NAME], tasks[name], "amd64")
    requests = "for _ in $(seq 40); do wget -qO- web/architecture; done | sort -u"
    for node in (host.name, NAME):
        replies = shell(host, tasks[node], requests).split()
        expect(f"replicas that {node} reaches by the service's name", replies, ["amd64", "arm64"])
    host.cli("rm", "web")


def check_vote(cluster: Cluster, _: Guest) -> None:
    replica, primary = cluster.hosts
    volume = Volume(cluster)
    # The guest must get no copy.
    replica.cli("node", "cordon", NAME)
    try:
        wait_until(
            "the cordon",
            lambda: all(host.read(f"nodes/{NAME}").get("declines") for host in cluster.hosts),
        )
        volume.create(primary)
    finally:
        replica.cli("node", "uncordon", NAME)
    service = serve(volume, primary)
    eventually("a third voter", lambda: volume.view()["replication"]["automatic_failover"], True)
    primary.power_off()
    with partitioned(replica):
        time.sleep(3 * PROMOTION_DELAY)
        expect("failover without the guest", volume.states()[replica.name] == "primary", False)
    service.expect_on(replica)
    primary.boot()
    volume.wait_healthy(replica)
    wait_for_guest(cluster)
    replica.cli("rm", service.name)
    replica.cli("volume", "rm", volume.name)


def check_arm32(cluster: Cluster, guest: Guest) -> None:
    host = cluster.first
    guest.run(shlex.join(["starling", "image", "load", "-i", str(image_layout(ARM32))]))
    start_server(host, "amd64", MULTI_PLATFORM, "--replicas=1", on_node(host.name))
    start_server(host, "armhf", ARM32, "--replicas=1")
    expect_download(host, "amd64", "armhf", "armhf")
    expect_download(host, "armhf", "amd64", "amd64")
    host.cli("rm", "amd64", "armhf")


def check_unshare(cluster: Cluster, _: Guest) -> None:
    def unshare(image: str, *flags: str) -> tuple[int, bool]:
        command = [*RUN, "--rm", on_node(NAME), *flags, image, "unshare", "--user", "true"]
        result = cluster.first.cli(*command, check=False, timeout=START_TIMEOUT)
        return result.returncode, "Operation not permitted" in result.stderr

    for image in (MULTI_PLATFORM, ARM32):
        expect(f"exit code and EPERM in {image}", unshare(image), (1, True))
        unconfined = unshare(image, "--security-opt=seccomp=unconfined")
        expect(f"exit code and EPERM in {image} without seccomp", unconfined, (0, False))


def check_clock(cluster: Cluster, guest: Guest) -> None:
    host = cluster.first
    start_server(host, "peer", MULTI_PLATFORM, "--replicas=1", on_node(host.name))
    start_server(host, "before", MULTI_PLATFORM, "--replicas=1", on_node(NAME))
    expect_download(host, "before", "peer", "amd64")
    guest.write("/etc/systemd/system/clock-1970.service", CLOCK_UNIT)
    guest.run("systemctl enable --no-reload clock-1970")
    guest.reboot()
    started = guest.output(f"systemctl show -P ExecMainStartTimestamp {UNIT}")
    expect(f"the agent started in 1970 ({started})", "1970-01-01" in started, True)
    wait_for_guest(cluster)
    start_server(host, "after", MULTI_PLATFORM, "--replicas=1", on_node(NAME))
    expect_download(host, "peer", "after", "arm64")
    expect_download(host, "after", "peer", "amd64")
    expect_download(host, "peer", "before", "arm64")
    expect("the task's year", shell(host, "after", "date +%Y"), "1970")


def wait_for_guest(cluster: Cluster) -> None:
    eventually(
        "both hosts to see the guest",
        lambda: {host.read(f"nodes/{NAME}")["state"] for host in cluster.hosts},
        {"ready"},
    )


def on_node(name: str) -> str:
    return f"--constraint=node.hostname=={name}"


def start_server(host: Host, job: str, image: str, *flags: str) -> None:
    host.cli(*RUN, "-d", "--init", "--name", job, *flags, image, *SERVER, timeout=START_TIMEOUT)


def shell(host: Host, task: str, script: str) -> str:
    return host.cli("exec", task, "sh", "-ec", script).stdout.strip()


def expect_download(host: Host, client: str, server: str, architecture: str) -> None:
    """Wait until one task reaches another by name. A large file must then arrive intact."""
    fetch = f"timeout 20 wget -qO- {server}/architecture"
    reply = wait_until(
        f"{client} to reach {server}", lambda: shell(host, client, fetch), START_TIMEOUT, 2
    )
    expect(f"architecture of {server}", reply, architecture)
    shell(host, client, f"wget -qO- {server}/large | cmp - /tmp/large")


# `clock` is last, because it leaves the guest in 1970.
PARTS: Mapping[str, Mapping[str, Step]] = {
    "join": {},
    "service": {"replicas of one service reach each other across architectures": check_service},
    "vote": {"a replicated volume fails over only with the guest's vote": check_vote},
    "arm32": {
        "a 32-bit image serves and connects": check_arm32,
        "seccomp refuses unshare to 32-bit and 64-bit programs": check_unshare,
    },
    "clock": {"the guest reboots in 1970, rejoins and serves": check_clock},
}
