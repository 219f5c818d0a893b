"""A Mesos framework that computes pi on the cluster and survives the loss of any node.

Each task integrates one slice of 4 / (1 + x^2) over [0, 1] with awk. Needs pymesos:

    export STARLING_TOKEN=$(starling token create -q --role deployer)
    python3 pi_framework.py zk://h1:2181,h2:2181,h3:2181/mesos
"""

import argparse
import json
import os
import uuid
from typing import Any
from urllib.request import Request, urlopen

from pymesos import MesosSchedulerDriver, Scheduler

TOKEN = os.environ["STARLING_TOKEN"]
NEEDS = {"cpus": 1, "mem": 32}
INTEGRATE = """BEGIN {
    steps = 100000; width = 1 / (slices * steps)
    for (i = slice * steps; i < (slice + 1) * steps; i++) sum += 4 / (1 + ((i + 0.5) * width) ^ 2)
    printf "%.17g", sum * width
}"""


class Pi(Scheduler):
    def __init__(self, slices: int, delay: float) -> None:
        self.slices, self.delay = slices, delay
        self.pending = list(range(slices))
        self.launched: dict[str, tuple[int, Any]] = {}  # Task id: slice and agent address.
        self.results: dict[int, float] = {}

    def registered(self, driver: Any, framework_id: Any, master: Any) -> None:
        print(f"framework {framework_id.value} subscribed at {master.hostname}")

    def reregistered(self, driver: Any, master: Any) -> None:
        print(f"subscribed at {master.hostname}")
        # A launch may have been lost with the previous peer.
        driver.reconcileTasks([{"task_id": {"value": task_id}} for task_id in self.launched])

    def resourceOffers(self, driver: Any, offers: Any) -> None:
        for offer in offers:
            free = {resource.name: resource.scalar.value for resource in offer.resources}
            room = int(min(free.get(name, 0) // amount for name, amount in NEEDS.items()))
            chosen, self.pending = self.pending[:room], self.pending[room:]
            tasks = [self.task(number, offer) for number in chosen]
            driver.launchTasks(offer.id, tasks, {"refuse_seconds": 1})

    def task(self, number: int, offer: Any) -> dict[str, Any]:
        task_id = f"{number}.{uuid.uuid4().hex[:8]}"
        self.launched[task_id] = number, offer.url.address
        print(f"slice {number} launched on {offer.hostname}")
        awk = f"awk -v slice={number} -v slices={self.slices} '{INTEGRATE}'"
        return {
            "task_id": {"value": task_id},
            "agent_id": offer.agent_id,
            "name": f"slice {number}",
            "command": {"value": f"sleep {self.delay}; {awk}"},
            "resources": [
                {"name": name, "type": "SCALAR", "scalar": {"value": amount}}
                for name, amount in NEEDS.items()
            ],
        }

    def statusUpdate(self, driver: Any, status: Any) -> None:
        active = status.state in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING")
        if active or status.task_id.value not in self.launched:  # Updates can arrive twice.
            return
        number, agent = self.launched.pop(status.task_id.value)
        try:
            if status.state != "TASK_FINISHED":
                raise ValueError(f"{status.state}: {status.message}")
            self.results[number] = float(read_stdout(agent, driver.framework_id, status))
            print(f"slice {number} finished")
        except (OSError, ValueError) as error:
            print(f"slice {number} will run again: {error}")
            self.pending.append(number)
        if len(self.results) == self.slices:
            print(f"pi = {sum(self.results.values()):.12f}")
            driver.stop()


def read_stdout(agent: Any, framework_id: str, status: Any) -> str:
    run = status.container_status.container_id.value
    path = f"/frameworks/{framework_id}/executors/{status.task_id.value}/runs/{run}/stdout"
    url = f"http://{agent.ip}:{agent.port}/files/read?offset=0&path={path}"
    with urlopen(Request(url, headers={"Authorization": f"Bearer {TOKEN}"}), timeout=5) as reply:
        return str(json.load(reply)["data"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Compute pi on the cluster.")
    parser.add_argument("master", help="HOST:PORT, or zk://HOST:PORT,HOST:PORT/mesos")
    parser.add_argument("--slices", type=int, default=100, help="number of tasks")
    parser.add_argument("--delay", type=float, default=0, help="seconds that each task sleeps")
    args = parser.parse_args()
    scheduler = Pi(args.slices, args.delay)
    info = {"name": "pi", "user": "", "failover_timeout": 300}
    # Without a timeout, pymesos waits a day for a call to a peer that lost power.
    MesosSchedulerDriver(
        scheduler, info, args.master, use_addict=True, principal="pi", secret=TOKEN, timeout=20
    ).run()
