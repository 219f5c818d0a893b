"""What each front end reports, and its comparison with the process table."""

import json
import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass

from ..cluster import Cluster
from ..common import Failure, expect, wait_until
from ..common.hosts import Host
from ..frameworks.wire import Json
from ..kubernetes.kubectl import is_ready
from .steps import TIMEOUT, Release, concurrently, marathon, mode_in, processes

# A view, a workload and replicas. A spec counts once for each replica that it asks for.
Entries = Iterator[tuple[str, str, list[Release]]]

TASK_VIEWS = ("starling ps", "starling inspect", "docker ps", "docker inspect")
SERVICE_VIEWS = (*TASK_VIEWS, "service ls", "service inspect")
POD_VIEWS = ("pod spec", "pod status")
DEPLOYMENT_VIEWS = (*SERVICE_VIEWS, *POD_VIEWS, "deployment spec", "deployment status")
APP_VIEWS = (*SERVICE_VIEWS, "app spec", "app tasks")


def job_release(job: Json) -> Release:
    task = job["spec"]["groups"][0]["tasks"][0]
    container = task["run"]["container"]
    image = container["root"]["image"]["name"]
    return Release(image, container["argv"][-1], task["env"].get("MODE", ""))


def _native(host: Host) -> Entries:
    for task in host.items("ps"):
        if task["state"] == "running":
            yield "starling ps", task["job_name"], [Release(task["command"].split()[0])]
    ids = [job["id"] for job in host.items("jobs") if job["state"] != "stopped"]
    for job in host.json("inspect", *ids) if ids else []:
        yield "starling inspect", job["name"], [job_release(job)] * job["wanted"]


def _workload_of(container: str) -> str:
    return re.sub(r"^/|\.\d+$", "", container)


def _docker(cluster: Cluster, host: Host) -> Entries:
    docker = cluster.docker(host)
    rows = docker.rows("ps", "--no-trunc")
    for row in rows:
        release = Release(row["Image"], row["Command"].strip('"').split()[-1])
        yield "docker ps", _workload_of(row["Names"]), [release]
    ids = [row["ID"] for row in rows]
    for container in json.loads(docker.output("container", "inspect", *ids)) if ids else []:
        config = container["Config"]
        release = Release(config["Image"], config["Cmd"][-1], mode_in(config["Env"]))
        yield "docker inspect", _workload_of(container["Name"]), [release]


def _swarm(cluster: Cluster, host: Host) -> Entries:
    docker = cluster.docker(host)
    rows = docker.rows("service", "ls")
    for row in rows:
        count = int(row["Replicas"].split("/")[0])
        yield "service ls", row["Name"], [Release(row["Image"])] * count
    ids = [row["ID"] for row in rows]
    for service in json.loads(docker.output("service", "inspect", *ids)) if ids else []:
        spec = service["Spec"]
        task = spec["TaskTemplate"]["ContainerSpec"]
        release = Release(task["Image"])
        # A service that was created elsewhere shows only its image.
        if "Args" in task or "Env" in task:
            argument = task.get("Args", [""])[-1]
            release = Release(task["Image"], argument, mode_in(task.get("Env", [])))
        yield "service inspect", spec["Name"], [release] * spec["Mode"]["Replicated"]["Replicas"]


def pod_release(pod: Json) -> Release:
    main = pod["spec"]["containers"][0]
    mode = mode_in(f"{entry['name']}={entry.get('value')}" for entry in main.get("env", []))
    return Release(main["image"], [*main.get("command", []), *main.get("args", [])][-1], mode)


def _kubernetes(cluster: Cluster, host: Host) -> Entries:
    for item in cluster.kubectl(host).get("deployments,pods")["items"]:
        name, spec, status = item["metadata"]["labels"]["app"], item["spec"], item["status"]
        if item["kind"] == "Deployment":
            yield "deployment spec", name, [pod_release(spec["template"])] * spec["replicas"]
            yield "deployment status", name, [Release()] * status.get("readyReplicas", 0)
        else:
            yield "pod spec", name, [pod_release(item)]
            if is_ready(item):
                yield "pod status", name, [Release(status["containerStatuses"][0]["image"])]


def _marathon(host: Host) -> Entries:
    for app in marathon(host, "GET", "apps?embed=apps.counts").json()["apps"]:
        name, image = app["id"].lstrip("/"), app["container"]["docker"]["image"]
        release = Release(image, app["args"][-1], app["env"].get("MODE", ""))
        yield "app spec", name, [release] * app["instances"]
        yield "app tasks", name, [Release()] * app["tasksRunning"]


def reported(cluster: Cluster, host: Host) -> dict[tuple[str, str], list[Release]]:
    """Return the replicas by workload and view."""
    found: dict[tuple[str, str], list[Release]] = defaultdict(list)
    clients = [read(cluster, host) for read in (_docker, _swarm, _kubernetes)]
    for entries in (_native(host), _marathon(host), *clients):
        for view, name, replicas in entries:
            found[name, view] += replicas
    return dict(found)


def _agree(shown: list[Release], actual: list[Release]) -> bool:
    return len(shown) == len(actual) and all(
        field in (None, value)
        for left, right in zip(shown, actual, strict=True)
        for field, value in zip(astuple(left), astuple(right), strict=True)
    )


def _text(replicas: Iterable[Release]) -> list[str]:
    return [" ".join(filter(None, astuple(release))) or "replica" for release in replicas]


@dataclass(frozen=True)
class Expected:
    views: Sequence[str]
    # The process table must have one of these. With none, no view may list the workload.
    outcomes: Sequence[list[Release]]


def wait_until_settled(cluster: Cluster, expected: Mapping[str, Expected]) -> None:
    """Wait until the expected replicas run and every agent counts them. This starts no client."""

    def settled() -> bool:
        table, counts = processes(cluster), {}
        for name, wanted in expected.items():
            actual = [process.release for process in table if process.workload == name]
            expect(f"{name} may run {_text(actual)}", actual in (wanted.outcomes or [[]]), True)
            counts[name] = len(actual)
        for host in cluster.hosts:
            tasks = host.listed("tasks")
            known = Counter(task["job_name"] for task in tasks if task["state"] == "running")
            expect(f"replicas known to {host.name}", {name: known[name] for name in counts}, counts)
        return True

    wait_until("the replicas", settled, TIMEOUT)


class Checker:
    """Collects disagreements, so that one wrong view does not hide the rest of a table."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._failures: dict[tuple[str, str], str] = {}

    def __enter__(self) -> "Checker":
        return self

    def __exit__(self, *_: object) -> None:
        lines = [f"{name}, {view}: {text}" for (name, view), text in self._failures.items()]
        if lines:
            raise Failure("\n".join(lines))

    def check(self, step: str, expected: Mapping[str, Expected]) -> None:
        """Wait until the expected replicas run and every host reports them."""
        pending: dict[tuple[str, str], str] = {}

        def agreed() -> bool:
            nonlocal pending
            try:
                found = dict(self._differences(expected))
            except Failure as failure:
                found = {(step, "clients"): str(failure)}
            pending = {key: text for key, text in found.items() if key not in self._failures}
            return not pending

        deadline = time.monotonic() + TIMEOUT
        # A comparison starts two dozen clients, so it waits until it is likely to succeed.
        failed = {name for name, _ in self._failures}
        with suppress(Failure):
            wait_until_settled(
                self._cluster, {name: expected[name] for name in expected.keys() - failed}
            )
        with suppress(Failure):
            wait_until(step, agreed, deadline - time.monotonic())
        self._failures |= {key: f"after {step}, {text}" for key, text in pending.items()}

    def _differences(
        self, expected: Mapping[str, Expected]
    ) -> Iterator[tuple[tuple[str, str], str]]:
        hosts = self._cluster.hosts
        reports = concurrently(lambda host: reported(self._cluster, host), hosts)
        table = processes(self._cluster)
        for name, wanted in expected.items():
            actual = [process.release for process in table if process.workload == name]
            if actual not in (wanted.outcomes or [[]]):
                allowed = [_text(outcome) for outcome in wanted.outcomes]
                yield (name, "processes"), f"{_text(actual)} runs, not one of {allowed}"
                continue
            for host, report in zip(hosts, reports, strict=True):
                for view in wanted.views:
                    shown = report.get((name, view), [])
                    if not wanted.outcomes and (name, view) in report:
                        yield (name, view), f"{host.name} still lists it"
                    elif not _agree(shown, actual):
                        yield (name, view), f"{host.name} has {_text(shown)} for {_text(actual)}"


def expect_deployment(cluster: Cluster, step: str, name: str, *outcomes: list[Release]) -> None:
    with Checker(cluster) as checker:
        checker.check(step, {name: Expected(DEPLOYMENT_VIEWS, outcomes)})
