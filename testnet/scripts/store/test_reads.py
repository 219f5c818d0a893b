"""A request reads only the jobs that it needs, and idle clients cause no listing."""

import json
import os
import subprocess
import time
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import NamedTemporaryFile

import pytest

from ..common import run, wait_until
from ..docker.client import Client, install_tools
from ..frameworks.wire import bearer, request
from ..kubernetes.kubectl import manifest
from .steps import (
    MARATHON_PORT,
    ONE_HOST,
    TIMEOUT,
    V1,
    authorization,
    concurrently,
    deployment,
    pod_spec,
)

JOBS_READ = "starling_store_jobs_read_total"
LISTINGS = "starling_store_listings_total"
FINISHED_JOBS = 100
# The counters are exact, so one read or listing too many is enough to fail a test.
IDLE_CONTAINERS = 10
UNRELATED_JOBS = 200

pytestmark = [pytest.mark.breadth, pytest.mark.destroys_cluster]


@pytest.fixture
def cluster_setup():
    return ONE_HOST


def counter(host, name):
    text = run("curl", "-fsS", "--unix-socket", host.socket, "http://localhost/v1/metrics").stdout
    samples = [line for line in text.splitlines() if line.startswith(name)]
    assert samples, f"the agent has no metric {name}"
    return sum(float(sample.split()[-1]) for sample in samples)


def settled(host, name):
    """Return a counter's value once it has stopped growing. A scrape must not add to it."""

    def unchanged():
        before = counter(host, name)
        time.sleep(0.25)
        return [before] if counter(host, name) == before else None

    return wait_until(f"{name} to stop growing", unchanged, TIMEOUT, interval=0)[0]


@contextmanager
def watching(cluster, *argv):
    """Run a client during the block. Yields a function that waits for a text in its output."""
    env = os.environ | cluster.docker().env
    with (
        NamedTemporaryFile(dir=cluster.scratch) as output,
        subprocess.Popen(argv, stdout=output, env=env) as client,
    ):
        try:
            read = Path(output.name).read_text
            yield lambda text: wait_until(
                f"{text} from {argv}", lambda: text in read(), TIMEOUT, 0.02
            )
            assert client.poll() is None, f"{argv} ended early"
        finally:
            client.kill()


def add_unrelated_jobs(cluster, count):
    native = Client(install_tools(), cluster.first.socket, cluster.scratch / "native")

    def add(index):
        job = {"name": f"other{index}", "exec": True, "replicas": 0, "command": ["true"]}
        status, reply = native.request("POST", "/v1/jobs", json.dumps(job))
        assert status < 300, reply

    concurrently(add, range(count), workers=8)


def start_pod(kubectl, name):
    kubectl.apply(manifest("Pod", name, spec=pod_spec(name, V1)))
    kubectl.ready_pods(name, 1)


def test_unrelated_jobs_add_no_reads(cluster):
    host, docker, kubectl = cluster.first, cluster.docker(), cluster.kubectl()
    docker.cli("run", "-d", *V1.run_args("box"))
    kubectl.apply(deployment("web"))
    kubectl.ready_pods("web", 1)
    start_pod(kubectl, "bare")

    def reads(action):
        """Return the least of three counts, because background work may add to one."""
        counts = [settled(host, JOBS_READ)]
        for _ in range(3):
            action()
            counts.append(settled(host, JOBS_READ))
        return min(after - before for before, after in pairwise(counts))

    def label(wait_for):
        stamp = f"stamp={time.monotonic_ns()}"
        kubectl("label", "--overwrite", "pod/bare", stamp)
        wait_for(stamp)

    def measure():
        with watching(cluster, *kubectl.argv("get", "pods", "-w", "--show-labels")) as wait_for:
            wait_for("bare")
            return {
                "docker inspect": reads(lambda: docker.cli("inspect", "box")),
                "get a bare pod": reads(lambda: kubectl("get", "pod", "bare")),
                "get a Deployment's pod": reads(lambda: kubectl("get", "pod", "web-1")),
                "watch event": reads(lambda: label(wait_for)),
            }

    alone = measure()
    add_unrelated_jobs(cluster, UNRELATED_JOBS)
    beside = measure()
    assert all(0 < beside[request] <= alone[request] for request in alone), (alone, beside)


def test_finished_jobs_add_no_reads_to_admission(cluster):
    host = cluster.first
    token = host.cli("token", "create", "-q", "--role=deployer", "--namespace=shop").stdout.strip()
    native = Client(install_tools(), host.socket, cluster.scratch / "native")

    def finish(index):
        job = {"name": f"other{index}", "exec": True, "command": ["true"]}
        status, reply = native.request("POST", "/v1/jobs", json.dumps(job))
        assert status < 300, reply

    def reads(name):
        before = settled(host, JOBS_READ)
        app = {"id": name, "instances": 0, "mem": 16, "container": {"docker": {"image": V1.image}}}
        reply = request(f"{host.address}:{MARATHON_PORT}", "POST", "/v2/apps", app, bearer(token))
        assert reply.status < 300, reply
        return settled(host, JOBS_READ) - before

    reads("first")
    alone = reads("second")
    concurrently(finish, range(FINISHED_JOBS), workers=8)
    wait_until("the jobs to finish", lambda: not host.items("ps"), TIMEOUT)
    assert 0 < reads("third") < alone + FINISHED_JOBS / 2


def test_idle_containers_and_watches_cause_no_listing(cluster):
    host, docker, kubectl = cluster.first, cluster.docker(), cluster.kubectl()
    # Fails early on an agent that lacks the counter.
    counter(host, LISTINGS)
    names = [f"idle{index}" for index in range(IDLE_CONTAINERS)]
    concurrently(lambda name: docker.cli("run", "-d", "--rm", *V1.run_args(name)), names, workers=4)
    start_pod(kubectl, "bare")
    curl = ["curl", "-fsSN", "--noproxy", "*", "-H", "Accept: text/event-stream"]
    curl += ["-H", f"Authorization: {authorization(host)['Authorization']}"]
    curl += [f"http://{host.address}:{MARATHON_PORT}/v2/events"]
    with ExitStack() as stack:

        def watch(*argv):
            return stack.enter_context(watching(cluster, *argv))

        events = []
        for name in names[:5]:
            events.append(watch(docker.binary, "events"))
            watch(docker.binary, "wait", name)
            watch(*kubectl.argv("get", "pods", "-w"))("bare")
            watch(*curl)("event_stream_attached")
        # An event shows that the streams are open.
        docker.cli("run", "-d", *V1.run_args("probe"))
        for wait_for in events:
            wait_for("probe")
        before = settled(host, LISTINGS)
        time.sleep(3)
        assert counter(host, LISTINGS) == before
        host.cli("run", "--name", "unrelated", V1.image, "sleep", "1")
        for wait_for in events:
            wait_for("unrelated")
        assert settled(host, LISTINGS) == before
    assert set(names) <= set(docker.column("Names", "ps"))
    assert counter(host, LISTINGS) > before
