"""Services, volumes, secrets and operators that the previous release creates."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import permutations, product
from pathlib import Path

from ..cluster import Cluster
from ..common import Agent, expect, image_name, run, wait_until
from ..common.hosts import GATEWAY, Host, partitioned, wait_for_members
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from ..operations.steps import on
from ..volumes.steps import create_volume, expect_copies, start_service
from .steps import eventually

PROCESS = ["--exec", "--"]
IMAGE = ["--pull", "never", image_name("store")]
PORT = 8070
# Directories below the container's /www, which it serves over HTTP.
VOLUMES = ["named-volume", "image-volume"]
DIRECTORIES = [*VOLUMES, "writable-layer"]
OUTSIDE_PAGE = "served from outside the cluster"
# Prints a line at start and on each SIGUSR1, so that a check can ask for new output.
SERVICE = """
trap 'n=$((n + 1)); echo "signal $n"' USR1
trap exit TERM
echo started
{server} &
while kill -0 $!; do wait; done
"""


def store_image() -> Path:
    layer = busybox_layer("mkdir -p " + " ".join(f"www/{name}" for name in DIRECTORIES))
    return write_archive("store", [layer], {**BUSYBOX_CONFIG, "Volumes": {"/www/image-volume": {}}})


@contextmanager
def outside_server(cluster: Cluster) -> Iterator[None]:
    pages = cluster.write("www", {"index.html": OUTSIDE_PAGE})
    with subprocess.Popen(["busybox", "httpd", "-f", "-p", f"{GATEWAY}:80", "-h", pages]) as server:
        try:
            yield
        finally:
            server.kill()


class Services:
    """A process and a container on each host. No upgrade may restart them."""

    def __init__(self, cluster: Cluster) -> None:
        self._hosts = cluster.hosts
        self._log = ["started"]
        cluster.first.cli("image", "load", "-i", store_image())
        cluster.first.cli("secret", "create", "password", "-", stdin="secret\n")
        cluster.first.cli("config", "create", "settings", "-", stdin="config\n")
        for host in cluster.hosts:
            self._start(host)
        self._pids = self._main_pids()

    def check_stage(self) -> None:
        self._check_logs_and_exec()
        for host in self._hosts:
            _check_data(host, DIRECTORIES)
            script = f"cat /run/secrets/password /settings; wget -qO- {GATEWAY}"
            found = _shell(host, _container(host), script)
            expect(
                f"files and outside page on {host.name}", found, f"secret\nconfig\n{OUTSIDE_PAGE}"
            )
        for source, target in permutations(self._hosts, 2):
            fetch = f"timeout 3 wget -qO- http://{_container(target)}/{VOLUMES[0]}/data"
            page = partial(_shell, source, _container(source), fetch)
            # A new network daemon starts new sessions of the tunnel.
            reply = wait_until(f"{target.name} to answer {source.name} by name", page, timeout=10)
            expect("the reply", reply, f"{target.name} {VOLUMES[0]}\n")
        wait_until("equal state hashes", self._common_state_hash)
        expect("pids", self._main_pids(), self._pids)

    def check_upgraded(self) -> None:
        """Either action can be the first one that the new agent applies to an old container."""
        orders = [("kill", "restart"), ("restart", "kill"), ("kill", "kill")]
        for host, actions in zip(self._hosts, orders, strict=True):
            for action in actions:
                _replace_container(host, action)
                _check_data(host, VOLUMES)

    def _start(self, host: Host) -> None:
        process, container = _jobs(host)
        start = ["run", "-d", "--replicas=1", *on(host), "--name"]
        host.cli(*start, process, *PROCESS, "sh", "-c", SERVICE.format(server="sleep 1d"))
        flags = ["-p", f"{PORT}:80", "-v", f"data-{host.name}:/www/named-volume", "-m", "64m"]
        flags += ["--secret=password", "--config=settings", *IMAGE]
        host.cli(*start, container, *flags, "sh", "-c", SERVICE.format(server="httpd -fh /www"))
        for job in (process, container):
            self._wait_for_log(host, job)
            _wait_for_place(host, job, host)
        # Written from outside, so that a restarted container cannot recreate the data.
        for name in DIRECTORIES:
            _shell(host, container, f"echo {host.name} {name} >/www/{name}/data")
        wait_until("the published port", lambda: _get(host, DIRECTORIES[0]))

    def _check_logs_and_exec(self) -> None:
        for host in self._hosts:
            run(*host.prefix, "kill", "-USR1", *(self._pids[job] for job in _jobs(host)))
        self._log.append(f"signal {len(self._log)}")
        for client, target in product(self._hosts, repeat=2):
            for job in _jobs(target):
                self._wait_for_log(client, job)
                command = ["exec", "-i", f"{job}.1", "sh", "-c", "cat; exit 7"]
                result = client.cli(*command, stdin=job, check=False)
                what = f"exec in {job} from {client.name} ({result.stderr})"
                expect(what, (result.returncode, result.stdout), (7, job))

    def _wait_for_log(self, client: Host, job: str) -> None:
        def lines() -> list[str]:
            return client.cli("logs", f"{job}.1").stdout.splitlines()

        eventually(f"the log of {job} at {client.name}", lines, self._log)

    def _common_state_hash(self) -> object:
        hashes = [host.read("state")["hash"] for host in self._hosts]
        expect("hashes", hashes, hashes[:1] * len(hashes))
        return hashes[0]

    def _main_pids(self) -> dict[str, str]:
        return {job: _main_pid(host, job) for host in self._hosts for job in _jobs(host)}


class Changes:
    """New jobs, moves and secret updates between all hosts. Create `Services` first."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._hosts = cluster, cluster.hosts
        self._stage = 0
        self._moved_rows = ""
        n1 = cluster.first
        n1.cli("secret", "create", "rotated", "-", stdin="initial")
        flags = ["--name=rotated", "--global", "--init", "--secret=rotated"]
        n1.cli("run", "-d", *flags, *IMAGE, "sleep", "1d")
        for host in self._hosts:
            _run_with_volume(host, host, f"unused-{host.name}", f"echo {host.name} >/data/rows")
        create_volume(cluster, "mover", self._hosts[-1])
        start_service(cluster, "mover", "-v", "mover:/data")
        _wait_for_place(n1, "mover", self._hosts[-1])

    def check_stage(self, new: list[Host], old: list[Host]) -> None:
        self._stage += 1
        for source, target in product(self._hosts, repeat=2):
            self._check_new_jobs(source, target)
        for host in self._hosts:
            self._check_volume(f"unused-{host.name}", host, f"{host.name}\n")
            self._check_volume(f"data-{host.name}", host, f"{host.name} {VOLUMES[0]}\n")
        for host in new[-1:] + old[-1:]:
            self._check_rotation(host)
            if new and old:
                self._check_move(host)

    def _check_new_jobs(self, source: Host, target: Host) -> None:
        script = f"echo $STARLING_NODE; busybox wget -qO- {GATEWAY}; exit 7"
        for kind in (PROCESS, IMAGE):
            result = source.cli("run", *on(target), *kind, "sh", "-c", script, check=False)
            what = f"run {' '.join(kind)} at {source.name} ({result.stderr})"
            expect(what, (result.returncode, result.stdout), (7, f"{target.name}\n{OUTSIDE_PAGE}"))
        volume = f"new-{self._stage}-{source.name}-{target.name}"
        _run_with_volume(source, target, volume, "echo $STARLING_NODE >/data/home")
        found = _run_with_volume(target, target, volume, "cat /data/home")
        expect(f"the content of {volume}", found, f"{target.name}\n")

    def _check_volume(self, volume: str, home: Host, rows: str) -> None:
        expect_copies(self._cluster, volume, [f"{home.name} current"])
        archive = self._cluster.scratch / "export.tar"
        for client in self._hosts:
            client.cli("volume", "export", volume, "--node", home.name, "-o", archive)
            expect(f"{volume} at {client.name}", run("tar", "-xOf", archive).stdout, rows)

    def _check_move(self, target: Host) -> None:
        target.cli("volume", "move", "mover", target.name)
        _wait_for_place(target, "mover", target)
        _shell(target, "mover", f"echo {target.name} >>/data/rows")
        self._moved_rows += f"{target.name}\n"
        self._check_volume("mover", target, self._moved_rows)

    def _check_rotation(self, client: Host) -> None:
        def values() -> list[tuple[str, str]]:
            return sorted(
                (task["node_name"], client.cli("exec", task["task"], *read).stdout)
                for task in client.listed("tasks", job="rotated")
                if task["state"] == "running"
            )

        read, value = ["cat", "/run/secrets/rotated"], f"{self._stage} at {client.name}"
        client.cli("secret", "update", "rotated", "-", stdin=value)
        eventually("the new value", values, [(host.name, value) for host in self._hosts])


class Operators:
    """Two operators. After the upgrade both must be listed, and one can be removed."""

    def __init__(self, cluster: Cluster) -> None:
        self._hosts = cluster.hosts
        # By the id of their invitation.
        self._clients: dict[str, Agent] = {}
        for host in cluster.hosts[:2]:
            invitation = host.json("invite", "--operator")
            client = Agent(host.binary, cluster.scratch / f"operator-{host.name}")
            client.cli("login", invitation["token"])
            self._clients[invitation["id"]] = client

    def check_upgraded(self) -> None:
        (removed, kept), last = self._clients, self._hosts[-1]
        for host in self._hosts:
            expect(f"operators at {host.name}", set(self._listed(host)), {removed, kept})
        expect("access before the removal", all(self._admitted(removed)), True)
        last.cli("operator", "rm", self._listed(last)[removed])
        wait_until("all nodes to refuse the operator", lambda: not any(self._admitted(removed)))
        expect("access of the other operator", all(self._admitted(kept)), True)
        expect("remaining operators", set(self._listed(self._hosts[0])), {kept})

    def _listed(self, host: Host) -> dict[str, str]:
        return {item["invitation"]: item["id"] for item in host.items("operator", "ls")}

    def _admitted(self, invitation: str) -> list[bool]:
        client = self._clients[invitation]
        results = [client.cli("--peer", host.address, "ps", check=False) for host in self._hosts]
        return [result.returncode == 0 for result in results]


def check_heal(client: Host, original: Host, other: Host) -> None:
    """`original` must keep its replica when a partition heals."""
    client.cli("node", "cordon", client.name, other.name)
    client.cli("run", "-d", "--name", "healed", "--replicas", "1", *PROCESS, "sleep", "1h")
    _wait_for_place(other, "healed", original)
    client.cli("node", "uncordon", other.name)
    with partitioned(original):
        _wait_for_place(other, "healed", other)
    _wait_for_place(other, "healed", original)
    wait_for_members([client, original, other])
    client.cli("rm", "healed")
    client.cli("node", "uncordon", client.name)


def _container(host: Host) -> str:
    return f"container-{host.name}"


def _jobs(host: Host) -> tuple[str, str]:
    return f"process-{host.name}", _container(host)


def _shell(client: Host, job: str, script: str) -> str:
    return client.cli("exec", f"{job}.1", "sh", "-ec", script).stdout


def _run_with_volume(client: Host, home: Host, volume: str, script: str) -> str:
    flags = ["--rm", *on(home), "-v", f"{volume}:/data"]
    return client.cli("run", *flags, *IMAGE, "sh", "-c", script).stdout


def _wait_for_place(client: Host, job: str, host: Host) -> None:
    eventually(f"the nodes of {job}", partial(client.running_on, job), [host.name])


def _main_pid(host: Host, job: str) -> str:
    """Return the pid, on the host, of the shell that runs `SERVICE`."""
    rows = host.items("top", f"{job}.1")
    found = [str(row["pid"]) for row in rows if row["command"].startswith("sh -c")]
    expect(f"number of shells in {job}", len(found), 1)
    return found[0]


def _replace_container(host: Host, action: str) -> None:
    job = _container(host)
    before = _main_pid(host, job)
    if action == "kill":
        run(*host.prefix, "kill", "-KILL", before)
    else:
        host.cli("restart", job)
    wait_until(f"a new container after {action}", lambda: _main_pid(host, job) != before)
    wait_until(f"the published port after {action}", lambda: _get(host, DIRECTORIES[0]))


def _check_data(host: Host, directories: list[str]) -> None:
    for name in directories:
        expect(f"{name} on {host.name}", _get(host, name), f"{host.name} {name}\n")


def _get(host: Host, directory: str) -> str:
    return run("curl", "-fsSm", "10", f"http://{host.address}:{PORT}/{directory}/data").stdout
