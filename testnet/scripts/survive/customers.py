"""Write load on the shop, and the record of what the shop has acknowledged."""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ..common import Failure, wait_until
from ..common.hosts import Host
from ..compose.shop import REPLICAS, list_orders, place_order

RECOVERY_TIMEOUT = 120
ORDERS_PER_STEP = 20

Order = dict[str, str]


class Customers:
    """One customer orders through each host."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self._orders: dict[Host, list[Order]] = {host: [] for host in hosts}
        self._errors: dict[Host, Failure] = {}

    def acknowledged(self) -> list[Order]:
        return [order for orders in self._orders.values() for order in orders]

    def wait_for_orders(self) -> None:
        """Wait until the shop has taken more orders through every host that has power."""
        before = {host: len(orders) for host, orders in self._orders.items() if host.powered}

        def served() -> bool:
            for host, count in before.items():
                if (taken := len(self._orders[host]) - count) < ORDERS_PER_STEP:
                    raise Failure(f"{host.name} took {taken}; last error: {self._errors.get(host)}")
            return True

        try:
            wait_until("the shop to take orders", served, RECOVERY_TIMEOUT)
        except Failure as failure:
            for service in REPLICAS:
                log = next(iter(before)).cli("logs", "--tail=8", f"shop-{service}", check=False)
                failure.add_note(f"{service}:\n{log.stdout}{log.stderr}")
            raise

    def order_until(self, stop: threading.Event, host: Host) -> None:
        orders = self._orders[host]
        while host.powered and not stop.wait(0.1):
            try:
                orders.append(place_order(host.address, f"item {len(orders)} of {host.name}"))
            except Failure as failure:
                self._errors[host] = failure


@contextmanager
def ordering(hosts: Sequence[Host]) -> Iterator[Customers]:
    customers, stop = Customers(hosts), threading.Event()
    with ThreadPoolExecutor(len(hosts)) as pool:
        threads = [pool.submit(customers.order_until, stop, host) for host in hosts]
        try:
            yield customers
        finally:
            stop.set()
        for thread in threads:
            thread.result()


def expect_orders(host: Host, expected: Sequence[Order]) -> None:
    """Check that the shop's first answer has all of these orders."""
    [listed] = wait_until("the list", lambda: [list_orders(host.address)], RECOVERY_TIMEOUT)
    stored = {order["id"]: order for order in listed}
    if lost := [order for order in expected if stored.get(order["id"]) != order]:
        raise Failure(f"the shop lost {len(lost)} of {len(expected)} orders: {lost[:5]}")
