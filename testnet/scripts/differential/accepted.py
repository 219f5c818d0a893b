"""The intended differences from Docker Compose, which node/docs/compose.md lists.

Any other difference fails the run. Where possible, dockerd gets the equivalent command, so that
the comparison stays exact.
"""

import re

from .probe import ABSENT
from .project import SCALABLE, Project
from .steps import Client, Step


def reference_commands(step: Step, project: str) -> list[list[str]]:
    """Without names, Starling's `stop` and `down` include orphans and disabled profiles.

    With names, its `down` leaves the services that are between those in the dependency order.
    """
    names = [word for word in step.arguments if word.isalpha()]
    if step.client is Client.NATIVE and step.verb in ("stop", "down") and not names:
        return [["-p", project, step.verb], step.argv]
    if step.client is Client.NATIVE and step.verb == "down":
        return [[*step.argv[: -len(names)], name] for name in names]
    return [step.argv]


def reference_variables(step: Step) -> dict[str, str]:
    """`up` recreates the containers of the other client, as a changed label does."""
    return {"CLIENT": step.client.name}


def same_exit_code(step: Step, docker: int, starling: int) -> bool:
    """`starling compose` may exit with 2 or 125 where Docker Compose fails with 1."""
    own = step.client is Client.NATIVE and docker == 1 and starling in (2, 125)
    return own or docker == starling


def docker_is_stuck(errors: str) -> bool:
    """dockerd cannot start a container whose network `down` has removed. This ends the round."""
    return bool(re.search(r"network [0-9a-f]{64} not found", errors))


def starling_declines(step: Step, errors: str) -> bool:
    """`starling compose` refuses three things that Docker does. This ends the round."""
    stopped = step.verb == "cp" and "is not running" in errors
    scaled = "--scale" in step.arguments and "was made by Docker Compose" in errors
    spread = "--scale" in step.arguments and "hint: starling volume move" in errors
    return step.client is Client.NATIVE and (stopped or scaled or spread)


class Accepted:
    """The differences that depend on earlier steps."""

    def __init__(self) -> None:
        self._kept_volumes = False
        self._scaled = False
        self._empty_job = False
        self._shipped: set[str] = set()
        self._copied: set[str] = set()
        self._pinned: set[str] = set()

    def record(self, step: Step, project: Project, edited: list[str]) -> None:
        """`edited` names the host files that have changed during the round."""
        self._shipped = {
            name
            for name, service in project.services.items()
            if step.client is Client.NATIVE and step.verb in ("up", "run")
            if any(service.mounts_read_only(file) for file in edited)
        }
        readers = {
            name
            for name, service in project.services.items()
            if service.mounts_read_only("data/inner/file")
        }
        if not any("./data:/data" in each.mounts.values() for each in project.services.values()):
            self._copied |= readers
        elif step.client is Client.NATIVE and step.verb in ("up", "run"):
            self._pinned |= readers & self._copied
        if step.client is Client.NATIVE:
            self._kept_volumes |= step.verb in ("down", "rm") and "-v" not in step.arguments
            self._empty_job |= f"{SCALABLE}=0" in step.arguments
            if "--scale" in step.arguments and SCALABLE in project.services:
                self._scaled |= project.services[SCALABLE].restart == "no"

    def blocks_down(self, step: Step) -> bool:
        """Docker Compose does not see a job without replicas. Its `down` ends the round."""
        return self._empty_job and step.client is Client.DOCKER and step.verb == "down"

    def covers(self, subject: str, key: str, docker: list[str], starling: list[str]) -> bool:
        if len(docker) != len(starling):
            return False
        # `starling compose down` and `rm` keep anonymous volumes for the next `up`.
        if self._kept_volumes and key == "/anonymous":
            return all(value in (ABSENT, *starling) for value in docker)
        # `starling compose up` restarts a service whose shipped files have changed.
        restarted = sorted(value.replace("kept", "restarted") for value in docker)
        if subject in self._shipped and key == "process" and starling == restarted:
            return True
        # A service is recreated when another begins to write the directory that it had a copy of.
        if subject in self._pinned and key in ("process", "/layer"):
            return True
        # Scaling a service without `restart` recreates its replicas, which then keep no layer.
        return self._scaled and subject == SCALABLE and key in ("process", "/layer")
