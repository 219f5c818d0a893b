"""Servers that receive alerts and logs. They run outside the hosts, on the gateway's address."""

import json
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from ..common import Arg, apt_install, run
from ..common.conda import conda_program
from ..common.debian import unpacked
from ..common.hosts import GATEWAY
from ..frameworks.wire import Json, request
from ..network.lab import Process, background, certificate
from ..volumes.steps import TIMEOUT
from .steps import wait_for_port

ALERTMANAGER_PORT = 9093
NTFY_PORT = 2586
PROXY_PORT = 3128
SYSLOG_PORT = 514
SYSLOG_TLS_PORT = 6514
# A public address, which the hosts reach only through `tinyproxy`.
BEHIND_PROXY = "198.51.100.1"

# Arguments: a directory with unpacked packages, and a command.
WITH_PACKAGES = 'mount -t overlay -o "lowerdir=$0/usr:/usr" overlay /usr; exec "$@"'

RSYSLOG_CONFIG = """
global(
    workDirectory="{directory}" maxMessageSize="64k"
    defaultNetstreamDriverCAFile="{chain}"
    defaultNetstreamDriverCertFile="{chain}" defaultNetstreamDriverKeyFile="{key}"
)
module(load="imudp")
module(load="imptcp")
module(load="imtcp" streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode="anon")
template(name="fields" type="list" option.jsonf="on") {{
    property(outname="input" name="inputname" format="jsonf")
    property(outname="version" name="protocol-version" format="jsonf")
    property(outname="priority" name="pri-text" format="jsonf")
    property(outname="time" name="timereported" dateFormat="unixtimestamp" format="jsonf")
    property(outname="host" name="hostname" format="jsonf")
    property(outname="app" name="app-name" format="jsonf")
    property(outname="process" name="procid" format="jsonf")
    property(outname="text" name="msg" format="jsonf")
}}
ruleset(name="store") {{ action(type="omfile" file="{directory}/messages" template="fields") }}
input(type="imudp" name="udp" address="{address}" port="{port}" ruleset="store")
input(type="imptcp" name="tcp" address="{address}" port="{port}" ruleset="store")
input(type="imtcp" name="tls" address="{address}" port="{tls_port}" ruleset="store")
"""


def install_alertmanager() -> Path:
    return unpacked("prometheus-alertmanager")


def install_ntfy() -> Path:
    return conda_program("ntfy", "ntfy=2.21.0")


def install_rsyslog() -> Path:
    apt_install("libgnutls30")
    return unpacked("rsyslog", "rsyslog-gnutls", "libestr0", "libfastjson4", "liblognorm5")


def _from_packages(root: Path, *argv: Arg) -> list[Arg]:
    """Return a command that sees the packages' files. Installing them would start services."""
    return ["unshare", "--mount", "sh", "-ec", WITH_PACKAGES, root, *argv]


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    headers: Message
    body: str


@dataclass
class Recorder:
    """An HTTP server that records each request. It redirects paths under /moved to /target."""

    origin: str = ""
    requests: list[Request] = field(default_factory=list)

    def at(self, path: str) -> list[Request]:
        return [request for request in self.requests if request.path == path]

    def alerts(self, path: str, subject: str | None = None) -> list[Json]:
        """Return the alerts of the webhook format in order, each with its `sender`."""
        bodies = [json.loads(request.body) for request in self.at(path)]
        alerts = [alert | {"sender": body["sender"]} for body in bodies for alert in body["alerts"]]
        return [alert for alert in alerts if subject in (None, alert["subject"])]

    def statuses(self, path: str, subject: str) -> list[str]:
        return [alert["status"] for alert in self.alerts(path, subject)]


@contextmanager
def recorder(address: str = GATEWAY) -> Iterator[Recorder]:
    recorded = Recorder()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            recorded.requests.append(Request(self.command, self.path, self.headers, body))
            if self.path.startswith("/moved"):
                self.send_response(307)
                self.send_header("Location", "/target")
            else:
                self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_GET = do_POST

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer((address, 0), Handler) as server:
        recorded.origin = f"http://{address}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield recorded
        finally:
            server.shutdown()


@contextmanager
def tinyproxy(scratch: Path, password: str) -> Iterator[str]:
    """Create the address `BEHIND_PROXY`, and yield the proxy's URL with its login."""
    config = scratch / "tinyproxy.conf"
    config.write_text(f"Listen {GATEWAY}\nPort {PROXY_PORT}\nBasicAuth ops {password}\n")
    rule = f"iifname lan ip daddr {BEHIND_PROXY} meta l4proto tcp reject with tcp reset"
    chain = f"chain input {{ type filter hook input priority 0; {rule}; }}"
    with ExitStack() as cleanup:
        run("ip", "address", "add", BEHIND_PROXY, "dev", "lo")
        cleanup.callback(run, "ip", "address", "delete", f"{BEHIND_PROXY}/32", "dev", "lo")
        run("nft", "-f", "-", stdin=f"table ip proxied {{\n{chain}\n}}\n")
        cleanup.callback(run, "nft", "delete table ip proxied")
        with background("tinyproxy", "-d", "-c", config, log=scratch / "tinyproxy.log"):
            wait_for_port(GATEWAY, PROXY_PORT)
            yield f"http://ops:{password}@{GATEWAY}:{PROXY_PORT}"


@dataclass(frozen=True)
class Alertmanager:
    url: str
    # Receives Alertmanager's own notifications.
    downstream: Recorder

    def notified(self, subject: str) -> list[Json]:
        """Return the alerts that Alertmanager has passed on, in order."""
        bodies = [json.loads(request.body) for request in self.downstream.requests]
        alerts = [alert for body in bodies for alert in body["alerts"]]
        return [alert for alert in alerts if alert["labels"]["subject"] == subject]

    def statuses(self, subject: str) -> list[str]:
        return [alert["status"] for alert in self.notified(subject)]


@contextmanager
def alertmanager(scratch: Path) -> Iterator[Alertmanager]:
    directory, address = Path(tempfile.mkdtemp(dir=scratch)), f"{GATEWAY}:{ALERTMANAGER_PORT}"
    with recorder() as downstream:
        route = {
            "receiver": "test",
            "group_by": ["..."],
            "group_wait": "0s",
            "group_interval": "1s",
        }
        receiver = {"name": "test", "webhook_configs": [{"url": downstream.origin}]}
        (directory / "config").write_text(json.dumps({"route": route, "receivers": [receiver]}))
        options = [f"--config.file={directory}/config", f"--storage.path={directory}"]
        options += [f"--web.listen-address={address}", "--cluster.listen-address="]
        command = _from_packages(install_alertmanager(), "prometheus-alertmanager", *options)
        with background(*command, log=directory / "log"):
            wait_for_port(GATEWAY, ALERTMANAGER_PORT)
            yield Alertmanager(f"http://{address}", downstream)


class Ntfy:
    url = f"http://{GATEWAY}:{NTFY_PORT}/cluster"

    def messages(self, word: str) -> list[Json]:
        """Return the topic's messages whose title or text contains the word."""
        reply = request(f"{GATEWAY}:{NTFY_PORT}", "GET", "/cluster/json?poll=1")
        messages = map(json.loads, reply.expect("the poll", 200).text.splitlines())
        return [it for it in messages if word in it.get("title", "") + it["message"]]


@contextmanager
def ntfy(scratch: Path) -> Iterator[Ntfy]:
    config = scratch / "ntfy.yml"
    # The test polls more often than the default rate limit allows.
    settings = {
        "listen-http": f"{GATEWAY}:{NTFY_PORT}",
        "visitor-request-limit-burst": 100_000,
    }
    config.write_text(json.dumps(settings))
    with background(install_ntfy(), "serve", "--config", config, log=scratch / "ntfy.log"):
        wait_for_port(GATEWAY, NTFY_PORT)
        yield Ntfy()


class Rsyslog:
    """Accepts UDP, TCP and TLS. The messages stay when the server restarts."""

    def __init__(self, scratch: Path) -> None:
        self._directory = Path(tempfile.mkdtemp(dir=scratch))
        self.certificate, key = certificate(self._directory, "syslog", [f"IP:{GATEWAY}"])
        config = RSYSLOG_CONFIG.format(
            directory=self._directory,
            chain=self.certificate,
            key=key,
            address=GATEWAY,
            port=SYSLOG_PORT,
            tls_port=SYSLOG_TLS_PORT,
        )
        (self._directory / "config").write_text(config)
        (self._directory / "messages").touch()

    @contextmanager
    def running(self) -> Iterator[Process]:
        options: list[Arg] = ["-n", "-iNONE", "-f", self._directory / "config"]
        command = _from_packages(install_rsyslog(), "/usr/sbin/rsyslogd", *options)
        with background(*command, log=self._directory / "log") as process:
            for port in (SYSLOG_PORT, SYSLOG_TLS_PORT):
                wait_for_port(GATEWAY, port)
            yield process
            process.send_signal(signal.SIGTERM)
            process.wait(TIMEOUT)

    def messages(self, job: str) -> list[Json]:
        # The last line may be incomplete.
        lines = (self._directory / "messages").read_text().split("\n")[:-1]
        return [message for message in map(json.loads, lines) if message["app"] == job]

    def texts(self, job: str) -> list[str]:
        return [message["text"] for message in self.messages(job)]
