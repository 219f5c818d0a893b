"""The jobs that must survive the faults, and the state to which the cluster must return."""

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from ..cluster import Cluster, Setup
from ..common import Failure, apt_install, expect, image_archive, image_name, wait_until
from ..common.hosts import Host
from ..network.floating import ADDRESS, holders, only_holder
from ..replication.databases import Postgres, clients
from ..volumes.steps import RUN
from .hosts import POLL_SECONDS, Process, SmallHost
from .visitor import PAGE, PORT, Visitor

# The job of each container's first process.
JOBS = {"postgres": "postgres", "httpd": "web", "sleep": "batch", "awk": "leak", "ash": "flood"}
REPLICAS = {"postgres": 1, "web": 2, "batch": 1}
RECOVERY_TIMEOUT = 180
SETTLED_POLLS = 3


def _install() -> None:
    apt_install("postgresql-client")
    image_archive("postgres")


def _load_images(cluster: Cluster) -> None:
    with ThreadPoolExecutor() as pool:
        for image in ("postgres", "busybox"):
            list(pool.map(Host.load, cluster.hosts, [image] * len(cluster.hosts)))


SETUP = Setup(hosts=[SmallHost] * 3, default_delays=True, install=_install, prepare=_load_images)


class Workload:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.hosts = [host for host in cluster.hosts if isinstance(host, SmallHost)]
        self.database = Postgres(cluster)
        self.database.commit_interval = POLL_SECONDS
        self.visitor = Visitor()

    @contextmanager
    def running(self) -> Iterator[None]:
        first = self.cluster.first
        self.database.start(first, copies=2)
        first.cli("network", "address", "add", ADDRESS)
        serve = f"echo {PAGE} >/tmp/index.html; exec /bin/httpd -f -p {PORT} -h /tmp"
        publish = f"--publish=published={PORT},target={PORT},mode=ingress"
        self.submit("web", [f"--replicas={REPLICAS['web']}", publish], "sh", "-c", serve)
        self.submit("batch", ["--rerun=on-loss"], "sleep", "30d")
        with clients([self.database], self.hosts), self.visitor.running():
            yield
        # Without a quorum, the last host to shut down would wait a minute for the volume.
        if all(host.is_up() for host in self.hosts):
            with suppress(Failure):
                self.cluster.reset()

    def submit(self, job: str, flags: list[str], *command: str) -> None:
        # As process 1, these programs ignore SIGTERM.
        options = ["-d", "--name", job, "--stop-timeout=1", *flags]
        self.cluster.first.cli(*RUN, *options, image_name("busybox"), *command)

    def tasks(self) -> dict[Process, str]:
        """Return the job of each running task."""
        processes = (process for host in self.hosts for process in host.containers())
        return {process: JOBS[process.program] for process in processes if process.program in JOBS}

    def roles(self) -> dict[str, list[Host]]:
        roles = {
            "address": [only_holder(self.hosts)],
            "replica": self.database.volume.wait_healthy().replicas,
        }
        placed = {(job, task.host) for task, job in self.tasks().items()}
        for job in REPLICAS:
            roles[job] = [host for host in self.hosts if (job, host.name) in placed]
        return roles

    def wait_for_recovery(self) -> dict[Process, str]:
        """Wait until the cluster stays healthy with the same tasks, and return them."""
        polls: list[dict[Process, str]] = []

        def settled() -> bool:
            # A poll that fails leaves an empty entry.
            polls.append({})
            polls[-1] = self._healthy_tasks()
            return polls[-SETTLED_POLLS:] == [polls[-1]] * SETTLED_POLLS

        wait_until("the cluster to recover", settled, RECOVERY_TIMEOUT, POLL_SECONDS)
        self.database.wait_for_commit()
        return polls[-1]

    def _healthy_tasks(self) -> dict[Process, str]:
        tasks = self.tasks()
        expect("running tasks", dict(Counter(tasks.values())), REPLICAS)
        for host in self.hosts:
            nodes = {
                node["name"]: node.get("declines") or node["state"] for node in host.listed("nodes")
            }
            expect(f"nodes seen by {host.name}", nodes, dict.fromkeys(self.cluster.names, "ready"))
            replication = self.database.volume.view(host).get("replication") or {}
            for field in ("healthy", "automatic_failover"):
                expect(f"{field} of the volume on {host.name}", replication.get(field), True)
            listed = [task for task in host.listed("tasks") if task["state"] == "running"]
            expect(
                f"nodes of the tasks listed by {host.name}",
                sorted(task["node_name"] for task in listed),
                sorted(task.host for task in tasks),
            )
        expect("the address serves", not self.visitor.outage(), True)
        expect("holders of the address", len(holders(self.hosts)), 1)
        return tasks
