"""Damage to one piece of a host's network state, which the host must repair by itself."""

import random
import socket
from contextlib import suppress

import pytest

from ..common import expect, run, wait_until
from ..common.hosts import GATEWAY
from .lab import OUTSIDE_ADDRESS, OUTSIDE_NAME
from .steps import WEB_HOST, WEB_PORT, client_on, on, service_view, start_service, tasks_of
from .toolbox import UDP_PORT

pytestmark = pytest.mark.breadth

RECOVERY_SECONDS = 15
SAMPLED = 5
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


def damage_and_recover(cluster, names):
    n1, host, _ = cluster.hosts
    client, web = client_on(cluster, host), tasks_of(cluster, "web")
    address = service_view(cluster, "web")["address"]
    inside = f"""
        {" ".join(QUICK)} http://web -o /dev/null http://{web[host.name].address} \
            -o /dev/null http://{web[n1.name].address}
        {DIG} {OUTSIDE_NAME}; {DIG} @{GATEWAY} {OUTSIDE_NAME}
    """

    def works():
        run(*QUICK, f"http://{host.address}:{WEB_PORT}")
        run(*QUICK, "-H", f"Host: {WEB_HOST}", f"http://{host.address}")
        run(*host.prefix, *QUICK, f"http://{address}")
        expect("outside names", client.sh(inside).split(), [OUTSIDE_ADDRESS] * 2)
        expect("an answer over UDP", answers(sensor), True)
        return True

    with socket.socket(type=socket.SOCK_DGRAM) as sensor:
        sensor.connect((host.address, UDP_PORT))
        sensor.setblocking(False)
        for name in names:
            wait_until(f"the host to work before {name}", works)
            run(*host.prefix, "sh", "-ec", NAMES + DAMAGE[name])
            answers(sensor)
            wait_until(f"recovery from {name}", works, RECOVERY_SECONDS)
    wait_until("the warnings to end", lambda: not host.read("overlay")["warnings"])


def test_random_damage(cluster, seed, size):
    seeded = random.Random(seed)
    for _ in range(size):
        damage_and_recover(cluster, seeded.sample(sorted(DAMAGE), SAMPLED))


def test_every_damage(cluster):
    damage_and_recover(cluster, DAMAGE)


def test_forwarding_is_named(cluster):
    """An administrator's setting is not overridden."""
    host, switch = cluster.first, "net.ipv4.conf.eth0.forwarding"
    run(*host.prefix, "sysctl", "-w", f"{switch}=0")
    wait_until("a warning", lambda: "eth0/forwarding" in host.cli("status", "--json").stdout)
    run(*host.prefix, "sysctl", "-w", f"{switch}=1")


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
