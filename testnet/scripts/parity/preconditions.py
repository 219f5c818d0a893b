"""What a service can need from a node, and how a node comes to lack it."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

from ..common.hosts import Host
from ..compose.steps import Json, Project, service
from .hosts import (
    ADD_MODULES,
    ADD_TUN,
    MODULES,
    MODULES_OWNER,
    REMOVE_MODULES,
    REMOVE_TUN,
    TUN,
    changed,
    other_program,
)

SIDE_LAN = {
    "driver": "macvlan",
    "driver_opts": {"parent": "side0"},
    "ipam": {"config": [{"subnet": "198.51.100.0/24", "ip_range": "198.51.100.128/25"}]},
}
LEAVE_SIDE_LAN = "ip link delete side0"
INGRESS_PORT = 8102


def join_side_lan(host: Host) -> str:
    """Return a script that gives the host a second interface. It leads nowhere."""
    return f"""
        ip link add side0 up type veth peer name side1
        ip link set side1 up
        ip address add 198.51.100.{host.number}/24 dev side0"""


@dataclass(frozen=True)
class Precondition:
    name: str
    # Here the service answers with its node's name.
    port: int
    # Breaks the precondition on a host during a block.
    broken: Callable[[Host], AbstractContextManager[None]]
    # The service serves only if this command succeeds.
    check: str = ":"
    keys: Mapping[str, object] = field(default_factory=dict)
    sections: Mapping[str, Json] = field(default_factory=dict)
    # Every node binds an ingress port at `up`, so no program can take it later.
    can_break_later: bool = True

    def define(self, project: Project) -> None:
        # A port of its node also keeps the project's primary on its home.
        port = {"published": self.port, "target": 80, "mode": "host"}
        keys: Json = {"restart": "always", "ports": [port], "volumes": ["./data:/data"]}
        script = f"{self.check}; echo $STARLING_NODE >/data/index.html; httpd -h /data"
        project.define({"app": service(script, **{**keys, **self.keys})}, **self.sections)


PRECONDITIONS = [
    Precondition("plain-port", 8101, lambda host: other_program(host, 8101)),
    Precondition(
        "ingress-port",
        INGRESS_PORT,
        lambda host: other_program(host, INGRESS_PORT),
        keys={"ports": [f"{INGRESS_PORT}:80", "127.0.0.1:8100:80"]},
        can_break_later=False,
    ),
    Precondition(
        "system-path",
        8103,
        lambda host: changed(host, REMOVE_MODULES, ADD_MODULES),
        check=f"test -e {MODULES_OWNER}",
        keys={"volumes": ["./data:/data", f"{MODULES}:{MODULES}:ro"]},
    ),
    Precondition(
        "device",
        8104,
        lambda host: changed(host, REMOVE_TUN, ADD_TUN),
        check=f"true <{TUN}",
        keys={"devices": [TUN]},
    ),
    Precondition(
        "lan",
        8105,
        lambda host: changed(host, LEAVE_SIDE_LAN, join_side_lan(host)),
        check="ip address | grep -F 198.51.100.",
        keys={"networks": ["default", "side"]},
        sections={"networks": {"side": SIDE_LAN}},
    ),
]
