"""Observes a floating address from outside the agents."""

import json
from collections.abc import Sequence

from ..common import expect, run, wait_until
from ..common.hosts import Host
from ..volumes.steps import TIMEOUT

ADDRESS = "192.0.2.50"


def holders(hosts: Sequence[Host], address: str = ADDRESS) -> list[Host]:
    """Return the hosts whose kernel has the address."""
    show = ["ip", "-json", "address", "show", "to", address]
    return [
        host for host in hosts if host.powered and any(json.loads(run(*host.prefix, *show).stdout))
    ]


def only_holder(hosts: Sequence[Host], address: str = ADDRESS) -> Host:
    def find() -> Host:
        found = holders(hosts, address)
        expect("number of holders", len(found), 1)
        return found[0]

    return wait_until("one holder", find, TIMEOUT, interval=0.1)
