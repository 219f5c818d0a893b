"""What the scenarios of the host test share: the unit's agent, and waits that suit emulation."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from .common import expect, image_name, wait_until
from .host_guest import Guest

UNIT = "starling.service"
RUN = "starling run --pull never"
BUSYBOX = image_name("busybox")
# Seconds.
START_TIMEOUT = 400

Step = Callable[[Guest], None]


@dataclass(frozen=True)
class Scenario:
    """Steps by their titles. A failure in `setup` ends the scenario."""

    setup: Mapping[str, Step]
    tests: Mapping[str, Step]
    # Commands whose output is printed after a failure.
    diagnostics: Sequence[str] = ()


def eventually(what: str, actual: Callable[[], object], expected: object) -> None:
    def matches() -> bool:
        expect("last value", actual(), expected)
        return True

    wait_until(what, matches, START_TIMEOUT, interval=2)


def agent_pid(guest: Guest) -> str:
    """Return the agent's pid, which must be the main process of the unit."""
    pid = guest.output("starling status --json | jq .pid")
    expect("main pid of the unit", guest.output(f"systemctl show -P MainPID {UNIT}"), pid)
    return pid


def restart_agent(guest: Guest) -> None:
    agent = agent_pid(guest)
    guest.run(f"systemctl restart {UNIT}")
    wait_until("a new agent", lambda: agent_pid(guest) != agent, START_TIMEOUT, interval=2)
