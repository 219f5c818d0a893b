"""Task logs reach Debian's rsyslog, and a failing server neither loses them nor blocks a task."""

import signal
import time
from dataclasses import replace
from pathlib import Path

import pytest

from ..common import wait_until
from ..common.hosts import GATEWAY
from ..network.lab import certificate
from ..volumes.steps import BUSYBOX, RUN, TIMEOUT, eventually
from .receivers import Rsyslog, install_rsyslog
from .steps import SETUP, api, kill_agent, on, start_ready, wait_for_no_problem, wait_for_problem

LINE_BYTES = 7500


def install():
    SETUP.install()
    install_rsyslog()


@pytest.fixture
def cluster_setup():
    return replace(SETUP, install=install)


@pytest.fixture
def rsyslog(cluster):
    return Rsyslog(cluster.scratch)


def forward(cluster, scheme, *flags):
    address = f"{scheme}://{GATEWAY}"
    cluster.first.cli("syslog", "set", address, *flags)
    for host in cluster.hosts:
        wait_until("the setting", lambda host=host: address in api(host, "GET /v1/syslog").text)


def emit(host, job, script):
    """Run a script whose output becomes the output of the job's task."""
    host.cli("exec", job, "sh", "-ec", f"{{ {script}; }} >/proc/1/fd/1 2>/proc/1/fd/2")


def wait_for_forwarding(rsyslog, host, job):
    """Print lines until one arrives. A node starts to forward shortly after it gets the setting."""

    def arrived():
        emit(host, job, "echo probe")
        return rsyslog.texts(job)

    wait_until("a forwarded line", arrived, TIMEOUT, interval=0.5)


def numbers(rsyslog, job):
    return [int(text) for text in rsyslog.texts(job) if text.isdigit()]


@pytest.mark.breadth
@pytest.mark.parametrize("scheme", ["udp", "tcp", "tls"])
def test_lines_arrive_with_their_origin(cluster, rsyslog, scheme):
    n2, job = cluster.hosts[1], "team/app"
    n2.cli(*RUN, "--rm", "--name", "gone", *on(n2), BUSYBOX, "echo", "earlier")
    start_ready(cluster, job, *on(n2))
    emit(n2, job, "echo earlier")
    eventually("the log", lambda: n2.cli("logs", job).stdout, "earlier\n")
    with rsyslog.running():
        started = int(time.time())
        forward(cluster, scheme, *(["--ca", rsyslog.certificate] if scheme == "tls" else []))
        # A request without a CA keeps the present one.
        forward(cluster, scheme)
        wait_for_forwarding(rsyslog, n2, job)
        long_line = f"head -c {LINE_BYTES + 100} /dev/zero | tr '\\0' x; echo"
        emit(n2, job, f"echo 'grüße 100%'; echo failed >&2; {long_line}")

        def lines():
            messages = rsyslog.messages(job)
            return sorted((it["priority"], it["text"]) for it in messages if it["text"] != "probe")

        output = [("daemon.info", text) for text in ("grüße 100%", "x" * 100, "x" * LINE_BYTES)]
        eventually("the lines", lines, [("daemon.err", "failed"), *output])
    assert rsyslog.messages("gone") == []
    for message in rsyslog.messages(job):
        origin = [message[key] for key in ("input", "version", "host", "app", "process")]
        assert origin == [scheme, "1", "n2", job, f"{job}.1"]
        assert started <= int(message["time"]) <= time.time()


def test_no_line_is_lost_in_an_outage_or_an_agent_restart(cluster, rsyslog):
    n1, n2, _ = cluster.hosts
    start_ready(cluster, "app", *on(n2))
    with rsyslog.running():
        forward(cluster, "tcp")
        wait_for_forwarding(rsyslog, n2, "app")
        emit(n2, "app", "seq 1 100")
        eventually("the lines", lambda: numbers(rsyslog, "app"), list(range(1, 101)))

    emit(n2, "app", "seq 101 200")
    wait_for_problem(n1, "syslog_failing", "n2")
    # The task prints these lines while its agent is dead.
    pid = n2.items("top", "app.1")[0]["pid"]
    kill_agent(n2)
    with n2.path(Path(f"/proc/{pid}/fd/1")).open("w") as output:
        output.writelines(f"{number}\n" for number in range(201, 301))
    n2.up()
    with rsyslog.running():
        emit(n2, "app", "seq 301 400")
        eventually("the lines", lambda: numbers(rsyslog, "app"), list(range(1, 401)))
        wait_for_no_problem(n1, "n2")


@pytest.mark.breadth
def test_stalled_server_does_not_block_a_task(cluster, rsyslog):
    n1, n2, _ = cluster.hosts
    start_ready(cluster, "app", *on(n2))
    with rsyslog.running() as server:
        forward(cluster, "tcp")
        wait_for_forwarding(rsyslog, n2, "app")
        server.send_signal(signal.SIGSTOP)
        # 12 MB exceed the socket buffers, and fit in the log files.
        count, script = 3000, "for n in $(seq 3000); do printf '%04000d\\n' $n; done"
        n1.cli(
            *RUN,
            "-d",
            "--name",
            "loud",
            "--log-opt=max-size=32m",
            *on(n2),
            BUSYBOX,
            "sh",
            "-c",
            script,
        )
        n1.cli("wait", "loud", timeout=TIMEOUT)
        assert rsyslog.messages("loud") == []
        server.send_signal(signal.SIGCONT)
        eventually("the lines", lambda: len(set(numbers(rsyslog, "loud"))), count)


def test_untrusted_server_gets_nothing(cluster, rsyslog):
    n1, n2, _ = cluster.hosts
    other, _ = certificate(cluster.scratch, "other", [f"IP:{GATEWAY}"])
    start_ready(cluster, "app", *on(n2))
    with rsyslog.running():
        forward(cluster, "tls", "--ca", other)
        emit(n2, "app", "for n in 1 2 3; do echo $n; sleep 1; done")
        wait_for_problem(n1, "syslog_failing", "n2")
        assert rsyslog.messages("app") == []
    n1.cli("syslog", "rm")
    wait_for_no_problem(n1, "n2")
