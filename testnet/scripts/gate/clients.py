"""Counts the clients that this process starts, which shows a wait that polls with one."""

import os
import sys
from typing import Any

CLIENTS = {"docker", "docker-compose", "helm", "kubectl", "starling"}


class ClientStarts:
    def __init__(self) -> None:
        self._count = 0
        sys.addaudithook(self._observe)

    def _observe(self, event: str, args: tuple[Any, ...]) -> None:
        # A client may follow a prefix such as nsenter.
        if event == "subprocess.Popen":
            self._count += not CLIENTS.isdisjoint(map(os.path.basename, args[1]))

    def take(self) -> int:
        """Return the count since the last call."""
        count, self._count = self._count, 0
        return count
