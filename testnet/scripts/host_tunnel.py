"""The host test's scenario for the kernel's WireGuard."""

import json
from functools import partial

from .common import Failure, expect, image_archive, wait_until
from .host_guest import Guest
from .host_unit import BUSYBOX, START_TIMEOUT, Scenario

# As behind NAT, b accepts no handshake that it has not begun.
NO_INITIATION = (
    "add table inet nat_like; add chain inet nat_like in { type filter hook input priority 0; }; "
    "add rule inet nat_like in udp dport 7829 @th,64,8 1 drop"
)


def scenario() -> Scenario:
    tests = {
        "two nodes connect, also after the clock goes back": partial(check_tunnel, kind="kernel"),
        "the same between the kernel and boringtun": partial(check_tunnel, kind="userspace"),
    }
    return Scenario({}, tests)


def check_tunnel(guest: Guest, kind: str) -> None:
    """Form a second cluster in the guest. Its first node has the kernel's tunnel."""
    kinds = {"a": "kernel", "b": kind}
    # Each node has its own network namespace, so the unit's bridge and routes are not involved.
    cli = {
        node: f"nsenter --net=/run/netns/{node} env "
        + ("STARLING_USERSPACE_WIREGUARD=1 " if its == "userspace" else "")
        + f"starling --data /var/tmp/{kind}-{node}"
        for node, its in kinds.items()
    }
    guest.upload(image_archive("busybox"), "/tmp/busybox.tar")
    try:
        guest.run("ip netns add a; ip netns add b")
        guest.run("ip link add lan-a netns a type veth peer name lan-b netns b")
        for number, node in enumerate(kinds, 1):
            guest.run(
                f"ip -n {node} address add 198.51.100.{number}/24 dev lan-{node}; "
                f"ip -n {node} link set lo up; ip -n {node} link set lan-{node} up"
            )
        flags = "--no-service --mdns=false --name"
        guest.run(f"{cli['a']} up {flags} a; {cli['a']} invite -q | {cli['b']} join - {flags} b")
        serve = "head -c 1000000 /dev/zero >/tmp/large; exec httpd -f -h /tmp"
        for node in kinds:
            guest.run(
                f"{cli[node]} image load -i /tmp/busybox.tar; {cli[node]} run -d --pull never "
                f"--ack local --name on-{node} --replicas 1 --constraint node.hostname=={node} "
                f"--init {BUSYBOX} sh -c '{serve}'"
            )
        for node, peer in (("a", "b"), ("b", "a")):
            download = f"{cli[node]} exec on-{node}.1 timeout 60 wget -qO /tmp/copy on-{peer}/large"
            wait_until(f"{node} to reach {peer}", partial(guest.run, download), START_TIMEOUT, 2)
            guest.run(f"{cli[node]} exec on-{node}.1 cmp /tmp/copy /tmp/large")
        for node, its in kinds.items():
            status = json.loads(guest.output(f"{cli[node]} network status --json"))
            expect(f"tunnel of {node}", status["tunnel"], its)
        set_clock_back(guest, download)
    except Failure as failure:
        views = "; ".join(f"{it} network status || :; {it} ps -a || :" for it in cli.values())
        logs = f"tail -n 15 $(find /var/tmp/{kind}-? -name agent.log -o -name network.log)"
        result = guest.run(f"{views}; {logs}", check=False)
        raise Failure(f"{failure}\n{result.stdout}{result.stderr}") from failure
    finally:
        for node in kinds:
            guest.run(f"{cli[node]} down --stop-tasks || :; ip netns delete {node}", check=False)


def set_clock_back(guest: Guest, download: str) -> None:
    """b starts its tunnel twice, the second time with an older timestamp than a has seen."""
    guest.run(f"ip netns exec b nft '{NO_INITIATION}'")
    daemon = "for pid in $(pgrep -x starling-net); do readlink /proc/$pid/task/*/ns/net | "
    daemon += "grep -qF $(stat -c %i /run/netns/b) && echo $pid; done"
    for shift in ("now", "-1 hour"):
        guest.run(f"date -s '{shift}'; kill -KILL $({daemon}); sleep 5")
        wait_until(f"b to reach a at {shift}", partial(guest.run, download), START_TIMEOUT, 2)
    guest.run("date -s '+1 hour'")
