"""Applications that run from images. Each test also passes under Docker."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ..common import Agent, Arg, Failure, expect, image_name, run, succeeds, wait_until
from ..common.docker import Docker

pytestmark = pytest.mark.breadth

Daemon = Agent | Docker

RUN = ["run", "--pull", "never"]
START_TIMEOUT = 120


def _logs(daemon: Daemon, name: str) -> str:
    result = daemon.cli("logs", name, check=False)
    return result.stdout + result.stderr


@contextmanager
def _service(daemon: Daemon, name: str, *flags: Arg) -> Iterator[None]:
    """Run the application as a service. A failure includes the end of its log."""
    try:
        service = ["-d", "--name", name, "--restart", "unless-stopped"]
        daemon.cli(*RUN, *service, *flags, image_name(name))
        yield
    except Failure as failure:
        raise Failure(f"{failure}\nlog of {name}:\n{_logs(daemon, name)[-2000:]}") from failure
    finally:
        daemon.cli("rm", "--force", name, check=False)


def test_nginx(daemon: Daemon, work: Path) -> None:
    def get(path: str) -> str:
        return run("curl", "-fsS", "--max-time", "5", f"http://127.0.0.1:8080{path}").stdout

    (work / "index.html").write_text("from the host\n")
    with _service(daemon, "nginx", "-p", "8080:80", "-v", f"{work}:/usr/share/nginx/html:ro"):
        expect(
            "page", wait_until("nginx", lambda: get("/?first"), START_TIMEOUT), "from the host\n"
        )
        wait_until("the access log", lambda: "GET /?first" in daemon.cli("logs", "nginx").stdout)

        site = "server { listen 80; return 200 reloaded; }"
        daemon.cli("exec", "-i", "nginx", "tee", "/etc/nginx/conf.d/default.conf", stdin=site)
        daemon.cli("exec", "nginx", "nginx", "-s", "reload")
        wait_until("the new configuration", lambda: get("/") == "reloaded")

        daemon.cli("stop", "nginx")
        expect("answers after stop", succeeds("curl", "--max-time", "2", "127.0.0.1:8080"), False)
        expect("STOPSIGNAL in the error log", "SIGQUIT" in daemon.cli("logs", "nginx").stderr, True)
        daemon.cli("start", "nginx")
        expect("writable layer after start", wait_until("nginx", lambda: get("/")), "reloaded")


def test_postgres(daemon: Daemon, work: Path) -> None:
    def sql(statement: str) -> str:
        url = "postgresql://postgres:secret@127.0.0.1:5432/postgres?connect_timeout=2"
        return run("psql", "-XAtq", url, "-c", statement).stdout.strip()

    def wait_for_new_server(event: str, previous: str) -> str:
        query = f"select t from pg_postmaster_start_time() t where t > '{previous}'"
        return wait_until(f"PostgreSQL after {event}", lambda: sql(query), START_TIMEOUT)

    events = {"kill": [["kill"]], "stop and start": [["stop"], ["start"]], "restart": [["restart"]]}
    if isinstance(daemon, Docker):
        # `docker kill` suspends the restart policy, and `docker update` replaces no container.
        events["kill"].append(["start"])
    else:
        events["update"] = [["update", "-e", "REVISION=2"]]

    (work / "schema.sql").write_text("create table events (id serial, name text);")
    flags = ["-e", "POSTGRES_PASSWORD=secret", "-v", f"{work}:/docker-entrypoint-initdb.d:ro"]
    with _service(daemon, "postgres", "-p", "5432:5432", *flags):
        started = wait_for_new_server("run", "-infinity")
        inserted = []
        for event, commands in events.items():
            sql(f"insert into events (name) values ('{event}')")
            inserted.append(event)
            for verb, *options in commands:
                daemon.cli(verb, "postgres", *options)
            started = wait_for_new_server(event, started)
            rows = sql("select name from events order by id").splitlines()
            expect(f"rows after {event}", rows, inserted)
        dump = daemon.cli("exec", "-u", "postgres", "postgres", "pg_dump").stdout
        expect("row in the dump", "1\tkill\n" in dump, True)


def test_redis(daemon: Daemon, work: Path) -> None:
    def client(*command: Arg) -> str:
        return run("redis-cli", "-e", "-h", "127.0.0.1", *command, timeout=30).stdout.strip()

    with _service(daemon, "redis", "-p", "6379:6379", "--read-only"):
        wait_until("Redis", lambda: client("ping") == "PONG", START_TIMEOUT)
        client("set", "bird", "starling")
        # Redis writes its snapshot on SIGTERM, so the key survives only a graceful stop.
        daemon.cli("restart", "redis")
        wait_until("Redis after restart", lambda: client("ping") == "PONG")
        expect("value after restart", client("get", "bird"), "starling")
        owner = daemon.cli("exec", "redis", "stat", "-c", "%U", "dump.rdb").stdout
        expect("owner of the snapshot", owner, "redis\n")
        client("--rdb", work / "backup.rdb")
        expect("value in the backup", b"starling" in (work / "backup.rdb").read_bytes(), True)


JAVA_PROBE = """
class Probe {
    public static void main(String[] args) throws Exception {
        System.out.println(Runtime.getRuntime().maxMemory() >> 20);
        System.out.println(Runtime.getRuntime().availableProcessors());
        var local = java.net.InetAddress.getLocalHost();
        try (var server = new java.net.ServerSocket(0, 1, local)) {
            new java.net.Socket(local, server.getLocalPort()).close();
        }
        System.out.println(local.getHostName());
    }
}
"""


def test_jvm(daemon: Daemon, work: Path) -> None:
    (work / "Probe.java").write_text(JAVA_PROBE)
    for network in ("bridge", "host", "none"):
        flags = ["--rm", "-m", "512m", "--cpus", "1", "--network", network, "-v", f"{work}:/src:ro"]
        if network == "none" and isinstance(daemon, Docker):
            # Docker leaves the host name out of /etc/hosts in this mode.
            flags += ["--hostname", "localhost"]
        script = "java -XX:+UseG1GC /src/Probe.java && hostname"
        output = daemon.cli(*RUN, *flags, image_name("jvm"), "sh", "-c", script).stdout
        heap, processors, resolved, hostname = output.splitlines()[-4:]
        expect(f"{network}: heap in MiB, a quarter of the limit", heap, "128")
        expect(f"{network}: processors", processors, "1")
        expect(f"{network}: resolved name", resolved, hostname)
        expect(
            f"{network}: has the host's name", hostname == socket.gethostname(), network == "host"
        )


def test_sshd(daemon: Daemon, work: Path) -> None:
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", work / "key")
    config = work / "config"
    config.write_text(
        f"HostName 127.0.0.1\nPort 2222\nUser app\nIdentityFile {work}/key\nIdentityAgent none\n"
        f"UserKnownHostsFile {work}/known_hosts\nStrictHostKeyChecking accept-new\n"
        "BatchMode yes\nConnectTimeout 10\n"
    )

    def ssh(command: str, *options: str) -> str:
        return run("ssh", "-F", config, *options, "server", command).stdout.strip()

    key = (work / "key.pub").read_text().strip()
    with _service(daemon, "sshd", "-p", "2222:22", "-e", f"PUBLIC_KEY={key}"):
        expect("user", wait_until("sshd", lambda: ssh("whoami"), START_TIMEOUT), "app")
        expect("owner of the terminal", ssh("stat -c %U $(tty)", "-tt"), "app")
        expect("sudo, without warnings", ssh("sudo whoami 2>&1"), "root")
        run("scp", "-F", config, work / "key.pub", "server:copy")
        daemon.cli("stop", "sshd")
        daemon.cli("start", "sshd")
        # ssh also refuses to connect if the host key has changed.
        expect("file after start", wait_until("sshd after start", lambda: ssh("cat copy")), key)
