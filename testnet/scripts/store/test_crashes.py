"""A request that the agent's death interrupts leaves the old or the new state."""

import subprocess
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from ..common import Failure, expect, run, wait_until
from ..volumes.steps import eventually
from .steps import (
    ONE_HOST,
    TIMEOUT,
    V1,
    V2,
    containers,
    content,
    deployment,
    mounted,
    running,
    user_of,
    values,
    wait_for_exit,
)
from .views import job_release, pod_release

MAX_APPENDS = 20
OLD, NEW = dict.fromkeys("abc", "old"), dict.fromkeys("bcd", "new")


@pytest.fixture
def cluster_setup():
    return ONE_HOST


@contextmanager
def killed_at(host, append):
    """Kill the agent when it syncs this append, or else after the block. Then start it."""
    pid = host.read("status")["pid"]
    inject = f"--inject=fdatasync:signal=KILL:when={append}"
    strace = ["strace", "-f", "--trace=fdatasync", inject, f"--attach={pid}"]
    strace += [f"--trace-path={host.data}/journal.{suffix}" for suffix in ("tail", "redb")]
    with subprocess.Popen([*host.prefix, *strace], stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            yield
        finally:
            run(*host.prefix, "kill", "-KILL", str(pid), check=False)
            tracer.communicate(timeout=TIMEOUT)
    wait_for_exit(host, pid)
    host.up()


def crash_at_each_append(cluster, prefix, prepare, request, state, old, new):
    """Kill the agent one append later each time, until the request succeeds.

    The functions take the name of an object. The page cache keeps the last append.
    """

    def is_whole(name, allowed):
        actual = state(name)
        expect(f"{actual} is one of {allowed}", actual in allowed, True)
        return True

    for append in range(1, MAX_APPENDS):
        name = f"{prefix}-{append}"
        prepare(name)
        eventually(f"the old state of {name}", partial(state, name), old)
        acknowledged = False
        with killed_at(cluster.first, append), suppress(Failure):
            request(name)
            acknowledged = True
        allowed = [new] if acknowledged else [old, new]
        wait_until(f"a whole state of {name}", partial(is_whole, name, allowed), TIMEOUT)
        request(name)
        eventually(f"the new state of {name}", partial(state, name), new)
        if acknowledged:
            assert append > 1, "no append was interrupted"
            return
    pytest.fail("the request never succeeded")


def find(cluster, resource, name):
    return cluster.kubectl().read(resource, f"?labelSelector=app%3D{name}")["items"]


def jobs(cluster, name):
    return [job for job in cluster.first.listed("jobs", all="true") if job["name"] == name]


@pytest.mark.parametrize(
    ("verb", "old", "new"),
    [("create", None, V1), ("update", V1, V2), ("delete", V1, None)],
    ids=["create", "update", "delete"],
)
def test_deployment(cluster, verb, old, new):
    def write(release, name):
        if release:
            cluster.kubectl().apply(deployment(name, release))
        else:
            cluster.kubectl()("delete", "deployment", name, "--ignore-not-found", "--wait=false")

    def state(name):
        shown = [
            pod_release(item["spec"]["template"]) for item in find(cluster, "deployments", name)
        ]
        specs = [
            cluster.first.read(f"jobs/{job['id']}")
            for job in jobs(cluster, name)
            if job["state"] != "stopped"
        ]
        return shown, list(map(job_release, specs)), running(cluster, name)

    states = [([release] if release else [],) * 3 for release in (old, new)]
    crash_at_each_append(
        cluster, f"web-{verb}", partial(write, old), partial(write, new), state, *states
    )


@pytest.mark.parametrize(
    ("verb", "old", "new"),
    [("create", None, OLD), ("update", OLD, NEW), ("delete", OLD, None)],
    ids=["create", "update", "delete"],
)
def test_secret_with_a_user(cluster, verb, old, new):
    kubectl = cluster.kubectl()

    def write(data, name):
        if data:
            kubectl.apply(values("Secret", name, data))
        else:
            kubectl("delete", "secret", name, "--ignore-not-found", "--wait=false")

    def prepare(name):
        secrets = [values("Secret", name, old)] if old else []
        kubectl.apply(*secrets, user_of("Secret", name))

    def state(name):
        stored = [secret for secret in cluster.first.listed("secrets") if name in secret["name"]]
        return (
            list(map(content, find(cluster, "secrets", name))),
            bool(stored),
            mounted(cluster, name),
        )

    before = ([old], True, [old]) if old else ([], False, [])
    # A running pod keeps the files of a deleted Secret.
    after = ([new], True, [new]) if new else ([], False, [old])
    crash_at_each_append(
        cluster, f"keys-{verb}", prepare, partial(write, new), state, before, after
    )


def test_container_removal(cluster):
    docker = cluster.docker()

    def prepare(name):
        assert docker.exit_code("run", "--name", name, V1.image, "sh", "-c", "exit 7") == 7

    def state(name):
        states = [state for _, state in containers(cluster).values()]
        return states, [job["exit_code"] for job in jobs(cluster, name)]

    remove = partial(docker.cli, "rm", "-f")
    crash_at_each_append(cluster, "exited", prepare, remove, state, (["exited"], [7]), ([], []))
