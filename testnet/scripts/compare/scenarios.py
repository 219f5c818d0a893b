"""Cases that start a detached container and observe it from outside."""

import json
import re
import shlex
import time
from collections.abc import Callable
from dataclasses import dataclass

from ..common import run, succeeds, wait_until
from ..common.docker import Docker
from .engine import HOST_ADDRESS, Engine, Facts

NAME = "subject"
READY = "touch /out/ready"
IDLE = f"{READY}; while :; do sleep 0.1; done"
SERVE = f"httpd -p 8000 -h /www; httpd -p 8001 -h /www; {IDLE}"
TRAP = f'for s in TERM USR1 USR2; do trap "echo $s >/out/result; exit" $s; done; {IDLE}'
COUNT_STARTS = "echo x >>/tmp/starts; echo x >>/seeded/starts; echo x >>/out/starts"


@dataclass(frozen=True)
class Scenario:
    flags: str
    # Runs in the container, which has a host directory at /out. It must run `READY`.
    script: str
    inspect: Callable[[Engine], Facts]
    image: str = "plain"
    trusted: bool = False
    # Whether the reference is the dockerd without firewall rules, which are slow to add.
    many_ports: bool = False
    # Flags that only Docker gets.
    docker_flags: str = ""

    @property
    def name(self) -> str:
        return f"{self.inspect.__name__}: --detach {self.flags} {self.image}"

    def observe(self, engine: Engine) -> Facts:
        args = ["--detach", "--pull", "never", "--name", NAME, "-v", f"{engine.files}/user:/out"]
        args += shlex.split(self.flags.format(dir=engine.files))
        if isinstance(engine.daemon, Docker):
            args += shlex.split(self.docker_flags)
        try:
            engine.daemon.cli(
                "run", *args, self.image, "sh", "-c", f"trap exit TERM USR2; {self.script}"
            )
            wait_until("the container", (engine.files / "user/ready").exists, timeout=30)
            return self.inspect(engine)
        finally:
            engine.daemon.cli("rm", "--force", NAME, check=False)


def _exec(engine: Engine, script: str) -> str:
    return engine.daemon.cli("exec", NAME, "sh", "-c", f"{script}; true").stdout.strip()


def _reach(engine: Engine, port: object) -> str:
    """Return the host addresses at which the port serves the container's page."""
    curl = [*engine.daemon.prefix, "curl", "--fail", "--max-time", "3"]
    addresses = ["127.0.0.1", HOST_ADDRESS]
    return " ".join(host for host in addresses if succeeds(*curl, f"http://{host}:{port}/"))


def result(engine: Engine) -> Facts:
    path = engine.files / "user/result"
    return {"result": path.read_text() if path.exists() else "none"}


def stop(engine: Engine) -> Facts:
    engine.daemon.cli("stop", NAME)
    return result(engine)


def restarts(engine: Engine) -> Facts:
    return {"starts": _exec(engine, "grep -c x /tmp/starts /seeded/starts /out/starts")}


def stop_and_start(engine: Engine) -> Facts:
    ready = engine.files / "user/ready"
    engine.daemon.cli("stop", NAME)
    ready.unlink()
    engine.daemon.cli("start", NAME)
    wait_until("the second start", ready.exists, timeout=30)
    return restarts(engine)


def fixed_ports(engine: Engine) -> Facts:
    facts = {f"port.{port}": _reach(engine, port) for port in (8000, 9000, 9001)}
    return facts | {"hairpin": _exec(engine, f"timeout 3 wget -qO- {HOST_ADDRESS}:9000")}


def chosen_ports(engine: Engine) -> Facts:
    def mappings() -> list[tuple[str, str]]:
        return re.findall(r"(\d+)->(\d+)", engine.daemon.cli("ps").stdout)

    ports = wait_until("a port in `ps`", mappings, timeout=10)
    return {f"port.{inner}": _reach(engine, outer) for outer, inner in ports}


def shared_network(engine: Engine) -> Facts:
    command = ["run", "--rm", "--pull", "never", "--network", f"container:{NAME}", "plain"]
    return {
        "page": engine.daemon.cli(*command, "wget", "-qO-", "127.0.0.1:8000").stdout,
        "name": engine.daemon.cli(*command, "hostname").stdout,
    }


def exec_context(engine: Engine) -> Facts:
    commands = ["id -u", "id -G | xargs -n1 | sort", "pwd", "echo $A $HOME", "ulimit -n", "umask"]
    return {command: _exec(engine, command) for command in commands}


def labels(engine: Engine) -> Facts:
    if isinstance(engine.daemon, Docker):
        found = json.loads(engine.daemon.cli("inspect", NAME).stdout)[0]["Config"]["Labels"]
    else:
        api = ["curl", "--fail", "--unix-socket", str(engine.daemon.socket)]
        found = json.loads(run(*api, f"http://localhost/v1/jobs/{NAME}").stdout)["spec"]["labels"]
    return {f"label.{key}": value for key, value in found.items()}


def log_rotation(engine: Engine) -> Facts:
    def complete_log() -> str | None:
        log = engine.daemon.cli("logs", NAME).stdout
        return log if log.endswith("last\n") else None

    log = wait_until("the last line of the log", complete_log, timeout=30)
    return {"whole-mebibytes": str(int(len(log) / 2**20 + 0.1))}


def propagation(engine: Engine) -> Facts:
    target = engine.files / "root/later"
    run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", target)
    try:
        (target / "file").touch()
        return {"files": _exec(engine, "ls /data/later")}
    finally:
        run("umount", target)


def time_until_healthy(engine: Engine) -> Facts:
    def healthy() -> bool:
        if isinstance(engine.daemon, Docker):
            status = engine.daemon.cli("inspect", "-f", "{{.State.Health.Status}}", NAME).stdout
            return status.strip() == "healthy"
        tasks = engine.daemon.listed("tasks", job=NAME)
        return any(task.get("health", {}).get("state") == "healthy" for task in tasks)

    started = (engine.files / "user/ready").stat().st_mtime
    wait_until("a healthy container", healthy, timeout=15, interval=0.25)
    seconds = time.time() - started
    # The cases have their first check after 1 s or after 5 s.
    return {"healthy": "within 3 s" if seconds < 3 else "within 8 s" if seconds < 8 else "later"}


HEALTH = "--health-interval 1s --health-timeout 5s --health-retries 2 --health-start-period 1s"
SLOW_HEALTH = "--health-cmd 'test -e /out/ready' --health-interval 5m --health-start-period 5m"
REPORT_CHECK = f"sleep 4; ls /tmp >/out/result; {IDLE}"
THIRD_START = f"{COUNT_STARTS}; [ $(wc -l </out/starts) = 3 ]"
SCENARIOS = [
    Scenario("--init", TRAP, stop),
    Scenario("--read-only", TRAP, stop, image="configured"),
    Scenario("--stop-signal usr1", TRAP, stop, image="configured"),
    Scenario("--stop-signal 10", TRAP, stop),
    Scenario(
        "--stop-timeout 2",
        f"trap 'echo early >/out/result; sleep 7; echo late >/out/result' TERM; {IDLE}",
        stop,
    ),
    Scenario("--restart on-failure:2", f"{THIRD_START} || exit 1; {IDLE}", restarts, "configured"),
    Scenario("--restart always", f"{THIRD_START} || exit 0; {IDLE}", restarts, "configured"),
    Scenario("--restart no", f"{COUNT_STARTS}; {IDLE}", stop_and_start, "configured"),
    Scenario("--publish 9000:8000", SERVE, fixed_ports),
    Scenario("-p 127.0.0.1:9000:8000/tcp -p 9001:8001/udp", SERVE, fixed_ports),
    Scenario("-p 9000-9001:8000-8001", SERVE, fixed_ports),
    Scenario("--expose 8000", SERVE, fixed_ports),
    Scenario("-p 8000", SERVE, chosen_ports),
    Scenario("--publish-all", SERVE, chosen_ports, image="configured"),
    Scenario("-P --expose 8001", SERVE, chosen_ports),
    Scenario("--hostname web", SERVE, shared_network),
    Scenario("-u app -w /www -e A=1 --ulimit nofile=500", IDLE, exec_context),
    Scenario("--group-add 44", IDLE, exec_context),
    Scenario("--label a.b=c --label bare --label-file {dir}/variables", IDLE, labels),
    Scenario(f"--health-cmd 'touch /tmp/$(id -u)' -u app {HEALTH}", REPORT_CHECK, result),
    Scenario("--health-retries 5", REPORT_CHECK, result, image="checked"),
    # Docker 26.1.5 lacks the documented default of 5 s (moby/moby#47799).
    Scenario(SLOW_HEALTH, IDLE, time_until_healthy, docker_flags="--health-start-interval 5s"),
    Scenario(f"{SLOW_HEALTH} --health-start-interval 1s", IDLE, time_until_healthy),
    Scenario("--no-healthcheck", REPORT_CHECK, result, image="checked"),
    Scenario(
        "--log-opt max-size=1m --log-opt max-file=3",
        f"yes $(printf %09999d 0) | head -n 560; echo last; {IDLE}",
        log_rotation,
    ),
    Scenario("-v {dir}/root:/data", IDLE, propagation),
    Scenario("-v {dir}/root:/data:rslave", IDLE, propagation, trusted=True),
]
