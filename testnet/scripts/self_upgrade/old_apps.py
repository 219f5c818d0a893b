"""Marathon apps that the previous release starts, and Mesos tasks between the releases."""

import json
from contextlib import ExitStack
from functools import partial
from typing import Any

from ..common import expect, wait_until
from ..common.hosts import Host
from ..frameworks.framework import Inbox
from ..frameworks.marathon.client import DEFAULTS, RANDOM_ID, serving
from ..frameworks.messages import TERMINAL, acknowledgement, amount, docker, launch, task, value
from ..frameworks.wire import Json, Subscription, bearer, request
from ..volumes.steps import BUSYBOX
from .steps import eventually

MESOS_PORT = 5050
# The web service publishes Marathon's default port.
MARATHON_PORT = 8081
LISTENERS = [f"--mesos-listen=0.0.0.0:{MESOS_PORT}", f"--marathon-listen=0.0.0.0:{MARATHON_PORT}"]
SERVICE_PORTS = range(10000, 20001)
CONTAINERS_BY_APP = {"/fetch-process": None, "/fetch-container": {"docker": {"image": BUSYBOX}}}


class Apps:
    """The tasks fetch `uri`, which serves `content`."""

    def __init__(self, nodes: list[Host], uri: str, content: str) -> None:
        self.nodes = nodes
        self.uri = uri
        self.content = content
        self.token = nodes[0].cli("token", "create", "-q", "--role", "deployer").stdout.strip()
        for app_id, container in CONTAINERS_BY_APP.items():
            app = {
                **DEFAULTS,
                "id": app_id,
                # Removes the file, so that a later task cannot pass without fetching it.
                "cmd": serving(f"{RANDOM_ID}; cat fetched; rm fetched"),
                "container": container,
                "fetch": [{"uri": uri, "destPath": "fetched"}],
                "portDefinitions": [{"port": 0}],
                # Other checks partition the other nodes.
                "constraints": [["hostname", "CLUSTER", nodes[0].name]],
            }
            self._marathon(nodes[0], "POST", "/v2/apps", app)
        self.pages = {app_id: self._pages(app_id, 1) for app_id in CONTAINERS_BY_APP}

    def check_stage(self) -> None:
        for app_id, pages in self.pages.items():
            expect(f"pages of {app_id}", self._pages(app_id, 1), pages)
        first, last = self.nodes[0], self.nodes[-1]
        for source, target in [(first, last), (last, first)]:
            self._check_mesos_task(source, target)
            self._check_mesos_task(source, target, container=docker(BUSYBOX))

    def check_upgraded(self) -> None:
        """An app keeps its process when it is scaled, and still fetches after a change."""
        for app_id, before in self.pages.items():
            update = partial(self._marathon, self.nodes[0], "PUT", f"/v2/apps{app_id}")
            update({"instances": 2})
            pages = self._pages(app_id, 2)
            expect("the old process", [page for page in pages if page in before], before)
            expect("files", [page.partition("\n")[2] for page in pages], [self.content] * 2)
            self._check_service_port(app_id)
            update({"cmd": serving("echo changed; cat fetched")})
            expect("pages", self._pages(app_id, 2), [f"changed\n{self.content}"] * 2)

    def _marathon(self, node: Host, method: str, path: str, body: object = None) -> Any:
        reply = request(f"{node.address}:{MARATHON_PORT}", method, path, body, bearer(self.token))
        return json.loads(reply.expect(f"{method} {path}", 201 if method == "POST" else 200).text)

    def _pages(self, app_id: str, instances: int) -> list[str]:
        """Wait for the app's deployment, and return what its tasks serve."""

        def served() -> list[str]:
            app = self._marathon(self.nodes[0], "GET", f"/v2/apps{app_id}")["app"]
            counts = (app["tasksRunning"], len(app["tasks"]), len(app["deployments"]))
            expect("running, tasks, deployments", counts, (instances, instances, 0))
            addresses = [f"{replica['host']}:{replica['ports'][0]}" for replica in app["tasks"]]
            return [request(address, "GET", "/").expect(address, 200).text for address in addresses]

        return wait_until(f"the deployment of {app_id}", served)

    def _check_service_port(self, app_id: str) -> None:
        def owners(node: Host) -> set[str]:
            tasks = self._marathon(node, "GET", "/v2/tasks")["tasks"]
            return {replica["appId"] for replica in tasks if replica.get("servicePorts") == [port]}

        app = self._marathon(self.nodes[0], "GET", f"/v2/apps{app_id}")["app"]
        port = app["portDefinitions"][0]["port"]
        expect(f"{port} is a service port", port in SERVICE_PORTS, True)
        for node in self.nodes:
            eventually(f"apps with port {port} at {node.name}", partial(owners, node), {app_id})

    def _check_mesos_task(self, source: Host, target: Host, **fields: object) -> None:
        command = {
            "value": f'test "$(cat fetched)" = "{self.content}"',
            "uris": [{"value": self.uri, "output_file": "fetched"}],
        }
        status = run_mesos_task(source, target, self.token, task("fetch", command, **fields))
        expect(f"the final state ({status})", status["state"], "TASK_FINISHED")


def run_mesos_task(source: Host, target: Host, token: str, info: Json) -> Json:
    """Run a task on `target` for a new framework at `source`, and return its final status."""
    agent_id = value(target.json("status")["node"])
    needs = info["resources"]

    def call(kind: str, body: object = None) -> None:
        message = {"type": kind, "framework_id": framework_id, kind.lower(): body}
        subscription.send(message).expect(kind, 202)

    def fitting_offers() -> list[Json]:
        rescinded = [event["offer_id"] for event in inbox.all("RESCIND")]
        return [
            offer
            for event in inbox.all("OFFERS")
            for offer in event["offers"]
            if offer["agent_id"] == agent_id and offer["id"] not in rescinded
            if all(amount(offer, need["name"]) >= need["scalar"]["value"] for need in needs)
        ]

    with ExitStack() as cleanup:
        framework = {"user": "root", "name": "upgrade"}
        subscription = Subscription(f"{source.address}:{MESOS_PORT}", framework, token)
        cleanup.callback(subscription.close)
        inbox = Inbox(subscription)
        framework_id = inbox.first("SUBSCRIBED")["framework_id"]
        cleanup.callback(call, "TEARDOWN")
        offer = inbox.wait(f"an offer from {target.name}", fitting_offers)[0]
        call("ACCEPT", {"offer_ids": [offer["id"]], "operations": [launch(offer, info)]})
        statuses: list[Json] = []
        while not statuses or statuses[-1]["state"] not in TERMINAL:
            updates = inbox.wait("a status update", lambda: inbox.all("UPDATE")[len(statuses) :])
            statuses.append(updates[0]["status"])
            if "uuid" in statuses[-1]:
                call("ACKNOWLEDGE", acknowledgement(statuses[-1]))
        return statuses[-1]
