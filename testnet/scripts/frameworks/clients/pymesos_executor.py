"""A custom executor whose tasks run until they are killed or finished by a message.

TASK_RUNNING carries the executor's data, the task's data and the process id. Messages:
`finish TASK`, `lose TASK MESSAGE`, `exit CODE`, `allocate MIB`, `count TASK N`, `endpoint`;
any other is returned reversed.
"""

import os
from typing import Any

from pymesos import Executor, MesosExecutorDriver, decode_data, encode_data


def update(driver: Any, task_id: Any, state: str, data: bytes = b"") -> None:
    driver.sendStatusUpdate({"task_id": task_id, "state": state, "data": encode_data(data)})


class Worker(Executor):
    def __init__(self) -> None:
        self.data = b""
        self.finished: set[bytes] = set()

    def registered(self, driver: Any, executor: Any, framework: Any, agent: Any) -> None:
        self.data = decode_data(executor["data"])

    def launchTask(self, driver: Any, task: Any) -> None:
        data = b"|".join([self.data, decode_data(task["data"]), b"%d" % os.getpid()])
        update(driver, task["task_id"], "TASK_RUNNING", data)

    def killTask(self, driver: Any, task_id: Any) -> None:
        update(driver, task_id, "TASK_KILLED", b"killed by the executor")

    def frameworkMessage(self, driver: Any, message: Any) -> None:
        data = decode_data(message)
        match data.split():
            case [b"finish", task_id]:
                if task_id not in self.finished:
                    self.finished.add(task_id)
                    update(driver, {"value": task_id.decode()}, "TASK_FINISHED")
            case [b"lose", task_id, text]:
                status = {"state": "TASK_LOST", "message": text.decode()}
                driver.sendStatusUpdate({"task_id": {"value": task_id.decode()}, **status})
            case [b"count", task_id, count]:
                for number in range(int(count)):
                    update(driver, {"value": task_id.decode()}, "TASK_RUNNING", b"%d" % number)
                driver.sendFrameworkMessage(encode_data(b"sent"))
            case [b"exit", code]:
                os._exit(int(code))
            case [b"allocate", mib]:
                allocated = len(b"x" * (int(mib) << 20))
                driver.sendFrameworkMessage(encode_data(b"%d" % (allocated >> 20)))
            case [b"endpoint"]:
                driver.sendFrameworkMessage(encode_data(os.environb[b"MESOS_AGENT_ENDPOINT"]))
            case _:
                driver.sendFrameworkMessage(encode_data(data[::-1]))

    def shutdown(self, driver: Any) -> None:
        print("shutting down", flush=True)


if __name__ == "__main__":
    MesosExecutorDriver(Worker()).run()
