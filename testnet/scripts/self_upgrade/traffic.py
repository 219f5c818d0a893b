"""A stateless web service, a database, and clients that never repeat a request."""

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from ..cluster import Cluster
from ..common import Failure, expect, image_name, wait_until
from ..network.floating import ADDRESS, only_holder
from ..replication.databases import Database, Sqlite
from ..volumes.steps import RUN
from .steps import TIMEOUT, eventually, pids

HOST = "web.test"
INGRESS_PORT = 8080
REPLY_TIMEOUT = 60
REQUEST_INTERVAL = 0.1


class CountingSqlite(Sqlite):
    """Appends a line to /data/starts each time it starts."""

    def arguments(self) -> list[str]:
        image, *server = super().arguments()
        script = 'echo started >>/data/starts; sync /data/starts; exec "$@"'
        return ["--init", image, "sh", "-c", script, "sh", *server]


def start_web(cluster: Cluster) -> list[str]:
    """Start a replica on each host. Return the addresses of the route and the ingress port."""
    client, server = cluster.first, Path(__file__).with_name("web_server.py").read_text()
    client.cli("network", "address", "add", ADDRESS)
    client.cli(
        *(*RUN, "-d", "--name=web", "--global", "--init", "--ready-http=80", f"--route={HOST}:80"),
        *("-p", f"published={INGRESS_PORT},target=80,mode=ingress"),
        *(image_name("python"), "python3", "-c", server),
    )
    eventually("ready replicas", lambda: client.read("jobs/web")["ready"], len(cluster.hosts))
    only_holder(cluster.hosts)
    targets = [f"{ADDRESS}:80", *(f"{host.address}:{INGRESS_PORT}" for host in cluster.hosts)]
    for target in targets:
        wait_until(f"{target} to answer", partial(_answers, target), TIMEOUT)
    return targets


def web_pids(cluster: Cluster) -> list[list[str]]:
    return [pids(host, "--full", "^python3 .*/download") for host in cluster.hosts]


def _answers(target: str) -> bool:
    for _ in range(10):
        with closing(HTTPConnection(target, timeout=5)) as connection:
            _get(connection)
    return True


def _get(connection: HTTPConnection) -> None:
    try:
        connection.request("GET", "/", headers={"Host": HOST})
        response = connection.getresponse()
        expect("reply", (response.status, response.read()), (200, b"end"))
    except (OSError, HTTPException) as error:
        connection.close()
        raise Failure(repr(error)) from error


@contextmanager
def requesting(targets: Sequence[str]) -> Iterator[list[str]]:
    """Send requests on kept and on fresh connections. Yields the list of those that failed."""
    stop = threading.Event()
    failures: list[str] = []

    def client(target: str, kind: str) -> None:
        with closing(HTTPConnection(target, timeout=REPLY_TIMEOUT)) as connection:
            while not stop.wait(REQUEST_INTERVAL):
                try:
                    _get(connection)
                except Failure as failure:
                    failures.append(f"{time.strftime('%T')} {target}, {kind}: {failure}")
                    print(failures[-1])
                if kind == "fresh":
                    connection.close()

    with ThreadPoolExecutor(2 * len(targets)) as pool:
        kinds = ("fresh", "keep-alive")
        clients = [pool.submit(client, target, kind) for target in targets for kind in kinds]
        try:
            yield failures
        finally:
            stop.set()
    for finished in clients:
        finished.result()


@contextmanager
def downloading(cluster: Cluster) -> Iterator[None]:
    """A download through the floating address lasts for the block, and must arrive whole."""
    with closing(HTTPConnection(ADDRESS, timeout=REPLY_TIMEOUT)) as connection:
        connection.request("GET", "/download", headers={"Host": HOST})
        response = connection.getresponse()
        expect("first line", response.readline(), b"0\n")
        yield
        tasks = [task["task"] for task in cluster.first.listed("tasks", job="web")]
        for task in tasks:
            cluster.first.cli("exec", task, "touch", "/tmp/finish")
        lines = response.read().decode().split()
        expect("download", lines, [*map(str, range(1, len(lines))), "end"])
    for task in tasks:
        cluster.first.cli("exec", task, "rm", "/tmp/finish")


@contextmanager
def pauses(database: Database) -> Iterator[list[float]]:
    """Yield a list that collects the seconds between commits."""
    stop = threading.Event()
    gaps: list[float] = []

    def watch() -> None:
        count, last = len(database.acknowledged), time.monotonic()
        while not stop.wait(0.05):
            if len(database.acknowledged) > count:
                gaps.append(time.monotonic() - last)
                count, last = len(database.acknowledged), time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(watch)
        try:
            yield gaps
        finally:
            stop.set()
