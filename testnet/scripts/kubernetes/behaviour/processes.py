"""Compares the pods that each node lists, and a watch of them, with the hosts' process tables."""

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from ...cluster import Cluster
from ...common import expect, wait_until
from ...frameworks.wire import Json
from ...network.lab import background
from ..kubectl import TIMEOUT, Kubectl, eventually, template
from ..target import Target

# After SIGTERM it keeps serving until the test empties /tmp/hold. The test cannot create
# files in a container, whose user namespace does not map its user.
SCRIPT = """
trap 'touch /tmp/stopping; while [ -s /tmp/hold ]; do sleep 0.2; done; exit' TERM
touch /tmp/hold; echo $POD_UID >/tmp/index.html; [ -n "$STUCK" ] || touch /tmp/ready
httpd -f -p 8080 -h /tmp & wait
"""
SERVER = b"\0".join([*b"httpd -f -p 8080 -h /tmp".split(), b""])
SAMPLE_SECONDS = 0.25


def held_template(app: str, **container: object) -> Json:
    """Return pods that `Observer` finds. With the variable STUCK they wait for /tmp/ready."""
    ready = {"httpGet": {"port": 8080, "path": "/ready"}, "periodSeconds": 1, "timeoutSeconds": 30}
    uid = {"name": "POD_UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}
    container |= {"env": [uid], "readinessProbe": ready}
    return template(app, SCRIPT, container, terminationGracePeriodSeconds=600)


@dataclass(frozen=True)
class Process:
    uid: str
    node: str
    # The container's /tmp. The path has the process id, so it changes at a restart.
    files: Path

    def release(self) -> None:
        with suppress(FileNotFoundError, ProcessLookupError):
            os.truncate(self.files / "hold", 0)


def _summary(pod: Json) -> tuple[str, str, bool]:
    metadata = pod["metadata"]
    return metadata["uid"], pod["spec"].get("nodeName", ""), "deletionTimestamp" in metadata


class Observer:
    def __init__(self, cluster: Cluster, target: Target) -> None:
        self.hosts = cluster.hosts
        self.watch_log = target.scratch / "watch.log"
        clients = {host.name: cluster.kubectl(host, "deployer") for host in self.hosts}
        self.clients = {
            node: Kubectl(client.binary, client.config, target.kubectl.namespace)
            for node, client in clients.items()
        }

    def processes(self) -> set[Process]:
        found = set()
        for host in self.hosts:
            for entry in host.path(Path("/proc")).iterdir():
                with suppress(FileNotFoundError, NotADirectoryError, ProcessLookupError):
                    if (entry / "cmdline").read_bytes() != SERVER:
                        continue
                    # The server forks for each request.
                    parent = (entry / "stat").read_text().split()[3]
                    if SCRIPT in (entry.with_name(parent) / "cmdline").read_text():
                        files = entry / "root/tmp"
                        uid = (files / "index.html").read_text().strip()
                        found.add(Process(uid, host.name, files))
        return found

    def settle(self, *stopping: Process, running: int | None = None) -> dict[str, Process]:
        """Wait until only these processes are stopping, and all nodes list exactly what runs.

        Returns the processes by pod name. Each of them now ends only after its `release`.
        """

        def compare() -> list[dict[str, Process]]:
            table = self.processes()
            signalled = {process for process in table if (process.files / "stopping").exists()}
            expect("stopping processes", signalled, set(stopping))
            if running is not None:
                expect("running processes", len(table - signalled), running)
            expected = sorted((item.uid, item.node, item in signalled) for item in table)
            by_uid, views = {process.uid: process for process in table}, []
            for node, client in self.clients.items():
                pods = client.read("pods")["items"]
                if running is None:
                    # A successor may be waiting for its predecessor.
                    pods = [pod for pod in pods if pod["status"]["phase"] != "Pending"]
                expect(f"pods listed by {node}", sorted(map(_summary, pods)), expected)
                names = {pod["metadata"]["name"]: by_uid[pod["metadata"]["uid"]] for pod in pods}
                views.append(names)
                expect(f"names listed by {node}", names, views[0])
            return views

        named = wait_until("the lists to match the processes", compare, TIMEOUT)[0]
        for process in named.values():
            os.truncate(process.files / "hold", 1)
        if self.watch_log.exists():
            eventually("the watch to match the list", self._watch_differences, set())
        return named

    def _watch_differences(self) -> set[object]:
        """Replay the events into a cache by name, as an informer does."""
        cache: dict[str, tuple[str, str, bool]] = {}
        for line in self.watch_log.read_text().split("\n")[:-1]:
            event = json.loads(line)
            assert event["type"] in ("ADDED", "MODIFIED", "DELETED"), event
            name, summary = event["object"]["metadata"]["name"], _summary(event["object"])
            known = cache.pop(name, None)
            what = f"{event['type']} {name} {summary} follows {known}"
            assert (known and known[0]) == (None if event["type"] == "ADDED" else summary[0]), what
            if event["type"] != "DELETED":
                cache[name] = summary
        pods = self.clients["n1"].read("pods")["items"]
        return set(cache.items() ^ {(pod["metadata"]["name"], _summary(pod)) for pod in pods})

    @contextmanager
    def throughout(self) -> Iterator[None]:
        """Also check the states between calls of `settle`. All agents must stay up."""
        client, done = self.clients["n1"], Event()
        watch = f"/api/v1/namespaces/{client.namespace}/pods?watch=true"
        with (
            background(*client.argv("get", "--raw", watch), log=self.watch_log),
            ThreadPoolExecutor(1) as pool,
        ):
            sampler = pool.submit(self._sample, done)
            try:
                yield
            finally:
                done.set()
                self.watch_log.unlink()
                sampler.result()

    def _sample(self, done: Event) -> None:
        """A node may learn late of another node's pod, but must then list it until it ends."""
        seen: dict[str, set[str]] = {node: set() for node in self.clients}
        before = self.processes()
        while not done.wait(SAMPLE_SECONDS):
            lists = {node: client.read("pods")["items"] for node, client in self.clients.items()}
            after = self.processes()
            for node, pods in lists.items():
                listed = [(pod["metadata"]["name"], *_summary(pod)) for pod in pods]
                what = f"{node} lists {listed}"
                names, uids = ({entry[index] for entry in listed} for index in (0, 1))
                assert len(names) == len(uids) == len(pods), what
                for process in before & after:
                    if process.uid in uids:
                        seen[node].add(process.uid)
                    else:
                        is_known = process.node == node or process.uid in seen[node]
                        assert not is_known, f"{what}, without {process}"
            before = after
