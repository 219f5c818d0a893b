"""Write load on the shop, and the record of what the shop has acknowledged."""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ..common import Failure, wait_until
from ..common.hosts import Host
from ..compose.shop import REPLICAS, list_orders, place_order
from ..network.floating import ADDRESS

# After a restore, a busy machine takes minutes to copy the images between hosts.
RECOVERY_TIMEOUT = 480
CUSTOMERS = 3
ORDERS_PER_STEP = 60
# Between two orders of one customer, in seconds.
PAUSE, LONG_PAUSE = 0.1, 0.5

Order = dict[str, str]


class Customers:
    """They know only the floating address."""

    def __init__(self) -> None:
        self._orders: list[Order] = []
        self._error: Failure | None = None
        self._pause = PAUSE

    def acknowledged(self) -> list[Order]:
        return list(self._orders)

    def wait_for_orders(self, host: Host) -> None:
        """Wait until the shop has taken more orders. `host` provides the logs if it does not."""
        before = len(self._orders)

        def served() -> bool:
            if (taken := len(self._orders) - before) < ORDERS_PER_STEP:
                raise Failure(f"it took {taken}; last error: {self._error}")
            return True

        try:
            wait_until("the shop to take orders", served, RECOVERY_TIMEOUT)
        except Failure as failure:
            for service in REPLICAS:
                log = host.cli("logs", "--tail=8", f"shop-{service}", check=False)
                failure.add_note(f"{service}:\n{log.stdout}{log.stderr}")
            raise

    @contextmanager
    def slowed(self) -> Iterator[None]:
        """Each order starts a database process, so a long step at the full rate needs a core."""
        self._pause = LONG_PAUSE
        try:
            yield
        finally:
            self._pause = PAUSE

    def order_until(self, stop: threading.Event) -> None:
        while not stop.wait(self._pause):
            try:
                self._orders.append(place_order(ADDRESS, f"item {len(self._orders)}"))
            except Failure as failure:
                self._error = failure


@contextmanager
def ordering() -> Iterator[Customers]:
    customers, stop = Customers(), threading.Event()
    with ThreadPoolExecutor(CUSTOMERS) as pool:
        threads = [pool.submit(customers.order_until, stop) for _ in range(CUSTOMERS)]
        try:
            yield customers
        finally:
            stop.set()
        for thread in threads:
            thread.result()


def expect_orders(expected: Sequence[Order]) -> None:
    """Check that the shop's first answer has all of these orders."""
    [listed] = wait_until("the list", lambda: [list_orders(ADDRESS)], RECOVERY_TIMEOUT)
    stored = {order["id"]: order for order in listed}
    if lost := [order for order in expected if stored.get(order["id"]) != order]:
        raise Failure(f"the shop lost {len(lost)} of {len(expected)} orders: {lost[:5]}")
