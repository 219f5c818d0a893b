"""Measures the outages of the web service on the floating address."""

import http.client
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from ..network.floating import ADDRESS
from .hosts import POLL_SECONDS

PORT = 8080
PAGE = "served"
OUTAGE_MAX = 60
REQUEST_TIMEOUT = 3
# An outage ends with this many replies in a row, so one good replica cannot hide a dead one.
STREAK = 3


class Visitor:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._down_since: float | None = time.monotonic()
        self._longest = 0.0

    @contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()
        thread = threading.Thread(target=self._visit_until, args=[stop])
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def _visit_until(self, stop: threading.Event) -> None:
        replies: list[float] = []
        while not stop.wait(POLL_SECONDS):
            sent = time.monotonic()
            replies = [*replies, time.monotonic()][-STREAK:] if _is_served() else []
            with self._lock:
                if not replies:
                    self._down_since = self._down_since or sent
                elif self._down_since and len(replies) == STREAK:
                    self._longest = max(self._longest, replies[0] - self._down_since)
                    self._down_since = None

    def outage(self) -> float:
        """Return the seconds that the current outage has lasted, or 0."""
        since = self._down_since
        return time.monotonic() - since if since else 0

    def take_longest_outage(self) -> float:
        """Return the longest outage since the last call. A current one then counts from now."""
        with self._lock:
            longest, self._longest = max(self._longest, self.outage()), 0
            if self._down_since:
                self._down_since = time.monotonic()
        return longest


def _is_served() -> bool:
    try:
        with closing(http.client.HTTPConnection(ADDRESS, PORT, REQUEST_TIMEOUT)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read().strip() == PAGE.encode()
    except (OSError, http.client.HTTPException):
        return False
