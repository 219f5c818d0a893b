"""A namespace's quota and the cluster's limit on replicated volumes."""

import json
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import pytest

from ..replication.steps import Volume
from ..volumes.steps import eventually, expect_error
from .steps import MIB, App

VOLUMES_MAX = 64


def _create(name, size="64M"):
    return ["volume", "create", name, "--copies=2", f"--size={size}"]


def _create_together(cluster, names, at_once):
    """Send the requests to all hosts in turn, and return the error codes of those that fail."""

    def create(host, name):
        return host.cli(*_create(name), "--node", host.name, "--json", check=False)

    with ThreadPoolExecutor(at_once) as pool:
        results = list(pool.map(create, cycle(cluster.hosts), names))
    errors = [result.stderr.splitlines()[-1] for result in results if result.returncode]
    return [json.loads(error)["error"]["code"] for error in errors]


def _usage(host, namespace):
    (item,) = (item for item in host.items("quota", "ls") if item["namespace"] == namespace)
    return [
        (item[part].get("volumes"), item[part].get("volume_bytes")) for part in ("used", "quota")
    ]


def _set_quota(cluster, namespace, volumes, mebibytes):
    flags = [f"--volumes={volumes}", f"--volume-size={mebibytes}M"]
    cluster.first.cli("quota", "set", namespace, *flags)
    for host in cluster.hosts:
        eventually("the quota", lambda h=host: _usage(h, namespace)[1], (volumes, mebibytes * MIB))


def test_quota_limits_the_number_and_size_of_volumes(cluster):
    n1, n2, _ = cluster.hosts
    _set_quota(cluster, "team", 2, 192)
    expect_error(n1, "quota_exceeded", *_create("team/large", "256M"))
    for name in ("team/a", "team/b"):
        Volume(cluster, name).create(n1)
    eventually("the usage", lambda: _usage(n2, "team")[0], (2, 128 * MIB))
    expect_error(n2, "quota_exceeded", *_create("team/c"))
    n2.cli("volume", "create", "team/plain", "--node", n2.name)
    convert = ["volume", "update", "team/plain", "--copies=2", "--size=64M"]
    expect_error(n2, "quota_exceeded", *convert)
    n2.cli(*_create("unlimited"))

    expect_error(n2, "quota_exceeded", "volume", "update", "team/a", "--size=144M")
    n2.cli("volume", "update", "team/a", "--size=128M")
    eventually("the usage", lambda: _usage(n2, "team")[0], (2, 192 * MIB))
    n2.cli("volume", "rm", "team/a")
    eventually("the usage", lambda: _usage(n2, "team")[0], (1, 64 * MIB))
    n2.cli(*convert)


@pytest.mark.parametrize(
    ("volumes", "mebibytes"),
    [
        pytest.param(2, 1024, id="number"),
        pytest.param(9, 128, id="size", marks=pytest.mark.breadth),
    ],
)
def test_quota_holds_for_simultaneous_requests(cluster, volumes, mebibytes):
    namespace = f"race{volumes}"
    _set_quota(cluster, namespace, volumes, mebibytes)
    names = [f"{namespace}/v{number}" for number in range(6)]
    assert _create_together(cluster, names, len(names)) == ["quota_exceeded"] * 4
    eventually("the usage", lambda: _usage(cluster.first, namespace)[0], (2, 128 * MIB))


def test_elastic_volume_gets_enospc_at_the_quota(cluster):
    _set_quota(cluster, "small", 1, 256)
    app = App(cluster, "limited", "small")
    roles = app.deploy()
    task = app.task(roles.primary)
    app.overflow(roles.primary, 400)
    assert 128 * MIB < int(app.shell(roles.primary, "stat -c %s /data/overflow")) <= 256 * MIB
    assert app.size() <= 256 * MIB
    assert app.volume.wait_healthy() == roles
    assert app.task(roles.primary) == task


@pytest.mark.breadth
@pytest.mark.destroys_cluster
def test_cluster_limit_holds_for_simultaneous_requests(cluster):
    names = [f"v{number}" for number in range(VOLUMES_MAX + 4)]
    assert _create_together(cluster, names[:-6], 3) == []
    assert len(_create_together(cluster, names[-6:], 6)) == 4
    eventually("the volumes", lambda: len(cluster.volumes()), VOLUMES_MAX)
