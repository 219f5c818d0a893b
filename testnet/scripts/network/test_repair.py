"""Damage to one piece of a host's network state, which the host must repair by itself."""

import random
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from ..common import expect, run, wait_until
from ..common.hosts import GATEWAY
from .lab import OUTSIDE_ADDRESS, OUTSIDE_NAME
from .steps import WEB_HOST, WEB_PORT, client_on, on, service_view, start_service, tasks_of
from .toolbox import UDP_PORT

pytestmark = pytest.mark.breadth

RECOVERY_SECONDS = 15
QUICK = ["curl", "-fsS", "-m", "3", "-o", "/dev/null"]
DIG = "dig +short +time=2 +tries=1"
NAMES = """
bridge=$(ip -o link show type bridge | grep -o 'star-[0-9a-z]*' | head -n 1)
ports=$(ip -o link show master $bridge | grep -o 'v[0-9a-z]*-[0-9a-f]*@' | tr -d @)
router() { nsenter -t $(pgrep -x starling-net) -n "$@"; }
tasks=$(router ip -o link | grep -o 'task[0-9]*@' | tr -d @)
"""
DAMAGE = {
    "bridge down": "ip link set $bridge down",
    "bridge down and up": "ip link set $bridge down; ip link set $bridge up",
    "bridge deleted": "ip link delete $bridge",
    "bridge addresses": "ip address flush dev $bridge",
    "bridge MAC": "ip link set $bridge address 02:00:00:00:77:77",
    "bridge forwarding": "sysctl -w net.ipv4.conf.$bridge.forwarding=0",
    "bridge set": "nft flush set bridge starling-${bridge#star-} sources",
    "dormant table": "nft add table ip starling-${bridge#star-} '{ flags dormant; }'",
    "bridge routes": "ip route flush dev $bridge",
    "ports down": "for port in $ports; do ip link set $port down; done",
    "ports detached": "for port in $ports; do ip link set $port nomaster; done",
    "ports deleted": "for port in $ports; do ip link delete $port; done",
    "host rules": "nft flush ruleset; conntrack --flush",
    "router rules": "router nft flush ruleset; router conntrack --flush",
    "router chain": "router nft flush chain ip starling prerouting; router conntrack --flush",
    "router routes": "router ip route flush table main",
    "router forwarding": "router sysctl -w net.ipv4.ip_forward=0",
    "router addresses": "router ip address flush dev lo; router ip address flush dev wg0",
    "uplink addresses": "router ip address flush dev eth0",
    "tasks down": "for task in $tasks; do router ip link set $task down; done",
    "tasks deleted": "for task in $tasks; do router ip link delete $task; done",
    "tunnel down": "router ip link set wg0 down",
    "tunnel deleted": "router ip link delete wg0",
}
# A peer's own repair starts a handshake, which would hide a failure to reconnect.
BESIDE_INTACT_PEER = {"uplink addresses", "tunnel down", "tunnel deleted"}


def answers(sensor):
    """Whether a socket that never pauses, and so keeps its flow, gets an answer now."""
    with suppress(OSError):
        while sensor.recv(100):
            pass
    sensor.settimeout(2)
    try:
        sensor.send(b"\n")
        return bool(sensor.recv(100))
    except OSError:
        return False
    finally:
        sensor.setblocking(False)


def expect_working(cluster, host, peer, sensor):
    client, web = client_on(cluster, host), tasks_of(cluster, "web")
    inside = f"""
        {" ".join(QUICK)} http://web -o /dev/null http://{web[host.name].address} \
            -o /dev/null http://{web[peer.name].address}
        {DIG} {OUTSIDE_NAME}; {DIG} @{GATEWAY} {OUTSIDE_NAME}
    """
    run(*QUICK, f"http://{host.address}:{WEB_PORT}")
    run(*QUICK, "-H", f"Host: {WEB_HOST}", f"http://{host.address}")
    run(*host.prefix, *QUICK, f"http://{service_view(cluster, 'web')['address']}")
    expect("outside names", client.sh(inside).split(), [OUTSIDE_ADDRESS] * 2)
    expect("an answer over UDP", answers(sensor), True)
    return True


def test_every_damage(cluster, seed, size):
    """A host looks for damage every few seconds, so two hosts are damaged at a time."""
    hosts, seeded = cluster.hosts[:2], random.Random(seed)
    names = [name for _ in range(size) for name in seeded.sample(sorted(DAMAGE), len(DAMAGE))]
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor())
        sensors = {
            host: stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for host in hosts
        }
        for host, sensor in sensors.items():
            sensor.connect((host.address, UDP_PORT))
            sensor.setblocking(False)

        def wait_until_working(host, what, timeout=60):
            [peer] = set(hosts) - {host}
            works = partial(expect_working, cluster, host, peer, sensors[host])
            wait_until(f"{host.name} to work {what}", works, timeout)

        def damage(host, name):
            run(*host.prefix, "sh", "-ec", NAMES + DAMAGE[name])
            answers(sensors[host])
            wait_until_working(host, f"after {name}", RECOVERY_SECONDS)

        pairs = [name for name in names if name not in BESIDE_INTACT_PEER]
        batches = [pairs[start : start + 2] for start in range(0, len(pairs), 2)]
        for batch in batches + [[name] for name in names if name in BESIDE_INTACT_PEER]:
            list(pool.map(partial(wait_until_working, what=f"before {batch}"), hosts))
            list(pool.map(damage, hosts, batch))
    for host in hosts:
        wait_until("the warnings to end", lambda host=host: not host.read("overlay")["warnings"])


def test_udp_sender_starts_first(cluster):
    """Its flow is tracked before the port is published, and again while there is no replica."""
    host, port = cluster.first, 5002
    flag = f"published={port},target={UDP_PORT},protocol=udp,mode=ingress"
    ready = ["--ready-cmd", "test -e /tmp/ready", "--ready-interval", "200ms"]
    with socket.socket(type=socket.SOCK_DGRAM) as sensor:
        sensor.connect((host.address, port))
        sensor.setblocking(False)
        assert not answers(sensor)
        start_service(cluster, "late", *on(host), *ready, "-p", flag)
        wait_until("the replica", lambda: host.running_on("late"))
        assert not answers(sensor)
        host.cli("exec", "late", "touch", "/tmp/ready")
        wait_until("an answer", lambda: answers(sensor), RECOVERY_SECONDS)
