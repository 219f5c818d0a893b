"""One project's start, markers and verdict, and what remains of it after the loss."""

import shlex
import time
from collections.abc import Sequence
from functools import partial

from ...cluster import Cluster
from ...common import Failure, expect, wait_until
from ...common.hosts import Host
from ..steps import Json
from .checkout import SEED, Checkout
from .model import Definition, Service

START_SECONDS = 90
# How long to wait for the next service: if one should still return, and if none should.
PROMISED_SECONDS = 75
UNPROMISED_SECONDS = 10
# No service counts as stopped sooner after the loss.
FAILOVER_SECONDS = 25

# Each takes a mount's path and a line. A mount can be a single file.
FUNCTIONS = """
locate() { file=$1; if [ -d "$1" ]; then file=$1/.marker-$2; fi; }
mark() { locate "$@"; echo "$2" | /bin/busybox dd conv=fsync status=none >>"$file"; }
check() { locate "$@"; /bin/busybox grep -qsxF "$2" "$file" || echo "$1"; }
"""


class Trial:
    def __init__(self, cluster: Cluster, project: Definition) -> None:
        self.project = project
        self.checkout = Checkout(cluster, project)
        self.home, self.observer = cluster.hosts[:2]
        self.services = [service for service in project.services if not service.one_shot]
        self.verdict: Json = {}
        # The services that stop according to `node impact`, and those that did.
        self.predicted: set[str] = set()
        self.stopped: set[str] = set()
        self.markers = 0
        # How many services have a replica on the host that is lost.
        self.at_home = 0
        # Why the trial has no result.
        self.error = ""
        # What did not return.
        self.losses: list[str] = []
        self.seconds = 0.0

    @property
    def survived(self) -> bool:
        return not self.error and not self.losses

    @property
    def agrees(self) -> bool:
        if self.error or self.predicted != self.stopped:
            return False
        return bool(self.verdict["survives"]) == self.survived

    def start(self, copies: int) -> None:
        self.checkout.prepare()
        result = self.checkout.up(*([f"--copies={copies}"] if copies > 1 else []))
        if result.returncode != 0:
            raise Failure(f"up failed: {result.stderr.strip()}")

        def started() -> bool:
            expect("not running", self._missing(self._running(self.home)), [])
            return True

        wait_until("the services to run", started, START_SECONDS)
        self._bring_volumes_home()
        wait_until("the services to run", started, START_SECONDS)
        tasks = self._running(self.home)
        for service in self.services:
            for task in tasks[service.name]:
                marks = [("mark", *marker) for marker in _markers(service)]
                unreadable = _call(self.home, task, [*marks, *self._checks(service)])
                expect(f"files that {service.name} lacks before the loss", unreadable, [])
                self.markers += len(marks)
        self.at_home = sum(
            any(task["node_name"] == self.home.name for task in tasks[service.name])
            for service in self.services
        )

    def record_verdict(self) -> None:
        def settled() -> tuple[Json, set[str]]:
            items = {item["name"]: item for item in self.home.listed("projects")}
            verdict = items[self.project.name].get("verdict")
            if not verdict or verdict["pending"]:
                raise Failure(f"it is {verdict}")
            (impact,) = self.home.listed("impact", node=self.home.name)
            jobs = [job for job in impact["jobs"] if job["project"] == self.project.name]
            # A negative verdict is final even while other services' images are on their way.
            expect("pending jobs", [job for job in jobs if job["pending"]], [])
            return verdict, {job["name"] for job in jobs if job["outcome"] == "stops"}

        self.verdict, stopping = wait_until("a final verdict", settled, START_SECONDS)
        for name, tasks in self._running(self.home).items():
            if any(task["job_name"] in stopping for task in tasks):
                self.predicted.add(name)

    def observe(self, lost_at: float) -> None:
        """Wait until all services run again or none makes progress, and read the markers."""
        fewest, progress_at = len(self.services), lost_at
        while missing := self._missing(tasks := self._running(self.observer, self.home)):
            if len(missing) < fewest:
                fewest, progress_at = len(missing), time.monotonic()
            patience = PROMISED_SECONDS if set(missing) - self.predicted else UNPROMISED_SECONDS
            if time.monotonic() > max(progress_at + patience, lost_at + FAILOVER_SECONDS):
                self.stopped = set(missing)
                self.losses.append(f"not running: {', '.join(missing)}")
                break
            time.sleep(0.5)
        self.seconds = time.monotonic() - lost_at
        for service in self.services:
            # A stand-in calls nothing, so it would not notice.
            if service.names_host(self.home.address):
                self.losses.append(f"{service.name} lost the programs of its host")
            for task in tasks[service.name]:
                if lost := _call(self.observer, task, self._checks(service)):
                    self.losses.append(f"{service.name} lost the data in {', '.join(lost)}")

    def describe(self) -> str:
        if self.error:
            return f"ERROR    {self.project.title}: {self.error}"
        size = f"services: {len(self.services)}, on the lost host: {self.at_home}"
        size += f", markers: {self.markers}"
        lines = [
            f"{'agree' if self.agrees else 'DISAGREE':9}{self.project.title} ({size})",
            f"verdict: {self.verdict['text']}",
            f"result:  {'; '.join(self.losses) or 'all returned'} (after {self.seconds:.0f} s)",
            *(f"note:    {note}" for note in self.checkout.notes),
        ]
        if wrong := sorted(self.predicted ^ self.stopped):
            lines.append(f"`node impact` was wrong about {', '.join(wrong)}")
        return "\n         ".join(lines)

    def _bring_volumes_home(self) -> None:
        """A new primary goes to the least loaded node, where the loss would not affect it."""
        cluster = self.checkout.cluster
        volumes = self.project.resources("volume")
        external = [volume["name"] for _, volume in volumes if volume.get("external")]
        for name in (f"{self.project.name}.starling", *external):
            if cluster.volumes().get(name, {}).get("replication"):
                # It is refused while the volume follows another one that a service also mounts.
                move = partial(self.home.cli, "volume", "move", name, self.home.name, timeout=240)
                wait_until(f"the move of {name}", move, START_SECONDS)

    def _checks(self, service: Service) -> list[tuple[str, str, str]]:
        seeds = [(str(path), SEED) for path in map(self.checkout.seed, service.mounts) if path]
        return [("check", *marker) for marker in (*_markers(service), *seeds)]

    def _running(self, observer: Host, lost: Host | None = None) -> dict[str, list[Json]]:
        tasks: dict[str, list[Json]] = {service.name: [] for service in self.project.services}
        for task in observer.listed("tasks"):
            labels = task.get("labels", {})
            ours = labels.get("com.docker.compose.project") == self.project.name
            if (
                ours
                and task["state"] == "running"
                and not (lost and task["node_name"] == lost.name)
            ):
                tasks[labels["com.docker.compose.service"]].append(task)
        return tasks

    def _missing(self, tasks: dict[str, list[Json]]) -> list[str]:
        return [
            service.name for service in self.services if len(tasks[service.name]) < service.replicas
        ]


def _markers(service: Service) -> list[tuple[str, str]]:
    """Return each writable mount's path, and a line that is unique to it."""
    mounts = enumerate(service.mounts)
    return [(str(mount.target), f"{service.name}-{i}") for i, mount in mounts if mount.writable]


def _call(host: Host, task: Json, calls: Sequence[Sequence[str]]) -> list[str]:
    """Call `FUNCTIONS` in a container as its own user, and return the lines that they print."""
    script = FUNCTIONS + "\n".join(map(shlex.join, calls))
    return host.cli("exec", task["task"], "/bin/busybox", "sh", "-ec", script).stdout.splitlines()
