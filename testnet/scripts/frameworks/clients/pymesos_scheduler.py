"""Usage: pymesos_scheduler.py MASTER FRAMEWORK_INFO

Prints each pymesos callback as a JSON line in the form of a Mesos event. Each input line is a
JSON array with the name of a driver method and its arguments.
"""

import json
import os
import sys
from typing import Any

from pymesos import MesosSchedulerDriver, Scheduler


def emit(kind: str, **body: object) -> None:
    print(json.dumps({"type": kind, kind.lower(): body}), flush=True)


class Relay(Scheduler):
    def registered(self, driver: Any, framework_id: Any, master: Any) -> None:
        emit("SUBSCRIBED", framework_id=framework_id, master_info=master)

    def reregistered(self, driver: Any, master: Any) -> None:
        emit("RESUBSCRIBED", master_info=master)

    def resourceOffers(self, driver: Any, offers: Any) -> None:
        emit("OFFERS", offers=offers)

    def offerRescinded(self, driver: Any, offer_id: Any) -> None:
        emit("RESCIND", offer_id=offer_id)

    def statusUpdate(self, driver: Any, status: Any) -> None:
        emit("UPDATE", status=status)

    def frameworkMessage(self, driver: Any, executor_id: Any, agent_id: Any, data: Any) -> None:
        emit("MESSAGE", executor_id=executor_id, agent_id=agent_id, data=data)

    def executorLost(self, driver: Any, executor_id: Any, agent_id: Any, status: Any) -> None:
        emit("FAILURE", executor_id=executor_id, agent_id=agent_id, status=status)

    def error(self, driver: Any, message: Any) -> None:
        emit("ERROR", message=message)


def main() -> None:
    master, info = sys.argv[1], json.loads(sys.argv[2])
    token = os.environ["TOKEN"]
    driver = MesosSchedulerDriver(Relay(), info, master, principal="test", secret=token)
    driver.start()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        getattr(driver, method)(*arguments)


if __name__ == "__main__":
    main()
