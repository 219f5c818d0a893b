"""What a Marathon task sees: variables, secrets, limits, a terminal and fetched files."""

import tarfile

import pytest

from ...common import image_name
from ...common.images import busybox_layer, write_archive
from ...common.recipes import BUSYBOX_CONFIG
from ..mesos import IMAGE
from .client import BRIDGE, CONTAINER, page, pages, serving, wait_for

pytestmark = pytest.mark.breadth

MIB = 1 << 20
LABEL_CHARS_MAX = 512
# Prints the memory limit, the CPU quota and the CPU period under cgroup v2 or v1.
LIMITS = (
    "cd /sys/fs/cgroup; cat memory.max cpu.max || "
    "cat memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us"
)
# cgroup v1 reports a number above this for an unlimited task.
UNLIMITED_BYTES = 1 << 62

process_and_container = pytest.mark.parametrize(
    "container", [None, CONTAINER], ids=["process", "container"]
)


def load_image(mesos, name, layer, **config):
    archive = write_archive(name, [layer], BUSYBOX_CONFIG | config)
    mesos.cli("image", "load", "-i", archive)
    return {"docker": {"image": image_name(name)}}


@process_and_container
def test_variables(marathon, container):
    created = marathon.create(
        "/shop/env",
        cmd=serving("env"),
        container=container,
        mem=128,
        disk=5,
        labels={
            "tier": "front end",
            "com.example/team": "shop",
            "long": "x" * (LABEL_CHARS_MAX + 1),
        },
        portDefinitions=[{"port": 0, "name": "http"}, {"port": 0, "name": "admin"}],
    )
    (task,) = marathon.deployed("/shop/env", 1).tasks
    variables = dict(line.split("=", 1) for line in page(task).splitlines())
    http, admin = map(str, task.ports)
    expected = {
        "MARATHON_APP_ID": "/shop/env",
        "MARATHON_APP_VERSION": created.version,
        "MARATHON_APP_DOCKER_IMAGE": IMAGE if container else None,
        "MARATHON_APP_RESOURCE_CPUS": "0.2",
        "MARATHON_APP_RESOURCE_MEM": "128.0",
        "MARATHON_APP_RESOURCE_DISK": "5.0",
        "MARATHON_APP_LABEL_TIER": "front end",
        "MARATHON_APP_LABEL_COM_EXAMPLE_TEAM": "shop",
        "MARATHON_APP_LABEL_LONG": None,
        "MESOS_TASK_ID": task.id,
        "PORT": http,
        "PORT0": http,
        "PORT1": admin,
        "PORT_HTTP": http,
        "PORT_ADMIN": admin,
        "PORTS": f"{http},{admin}",
    }
    assert {name: variables.get(name) for name in expected} == expected
    assert sorted(variables["MARATHON_APP_LABELS"].split()) == ["COM_EXAMPLE_TEAM", "TIER"]


def test_secrets(mesos, marathon):
    password = "correct horse"
    mesos.cli("secret", "create", "db_password", "-", stdin=password)
    variable = {"cmd": serving('echo "$PASSWORD"'), "env": {"PASSWORD": {"secret": "db"}}}
    for app_id, container in [("/process", None), ("/container", CONTAINER)]:
        secrets = {"db": {"source": "/db/password"}}
        marathon.create(app_id, container=container, secrets=secrets, **variable)
        assert pages(marathon.deployed(app_id, 1)) == [password]

    volumes = [{"containerPath": path, "secret": "db"} for path in ("/etc/password", "relative")]
    marathon.post(
        "/files",
        cmd=serving('cat /etc/password "$MESOS_SANDBOX/relative"'),
        container={**CONTAINER, "volumes": volumes},
        secrets={"db": {"source": "/db/password"}},
    )
    assert page(marathon.running_task("/files")) == password * 2
    assert password not in marathon.send("GET", "/v2/apps?embed=apps.tasks").text


def test_tty(marathon):
    command = "test -t 1; status=$?; " + serving("echo $status")
    marathon.post("/pipe", cmd=command, container=CONTAINER, tty=False)
    marathon.post("/terminal", cmd=command, container=CONTAINER, tty=True)
    assert page(marathon.running_task("/pipe")) == "1"
    assert page(marathon.running_task("/terminal")) == "0"


def test_linux_info(marathon):
    info = {"ipcInfo": {"mode": "PRIVATE", "shmSize": 12}, "seccomp": {"unconfined": False}}
    marathon.post(
        "/linux",
        cmd=serving("stat -fc '%b %S' /dev/shm; grep Seccomp: /proc/self/status"),
        container={**CONTAINER, "type": "MESOS", "linuxInfo": info},
    )
    blocks, block_bytes, _, seccomp_mode = page(marathon.running_task("/linux")).split()
    assert int(blocks) * int(block_bytes) == 12 * MIB
    assert seccomp_mode != "0"


def test_resource_limits(marathon):
    fields = {"cmd": serving(LIMITS), "container": CONTAINER}
    marathon.post("/limited", resourceLimits={"cpus": 1.5, "mem": 96}, **fields)
    marathon.post("/unlimited", resourceLimits={"cpus": "unlimited", "mem": "unlimited"}, **fields)
    memory, quota, period = map(int, page(marathon.running_task("/limited")).split())
    assert (memory, quota / period) == (96 * MIB, 1.5)
    memory, quota, _ = page(marathon.running_task("/unlimited")).split()
    assert memory == "max" or int(memory) > UNLIMITED_BYTES
    assert quota in ("max", "-1")


def test_fetch_keeps_the_command_of_the_image(mesos, marathon, directory, directory_url):
    (directory / "script").write_text("#!/bin/sh\necho fetched\n")
    script = serving('echo "$0"; pwd; id -u; "$MESOS_SANDBOX/script"')
    config = {"Entrypoint": ["sh", "-c", script], "Cmd": ["own"], "WorkingDir": "/home/app"}
    container = load_image(mesos, "own-command", busybox_layer(), User="app", **config)
    fetch = [{"uri": f"{directory_url}/script", "executable": True}]
    marathon.create("/own", cmd=None, container=container, fetch=fetch)
    marathon.create("/args", cmd=None, args=["args"], container=container, fetch=fetch)
    for name in ("own", "args"):
        (output,) = pages(marathon.deployed(f"/{name}", 1))
        assert output.split() == [name, "/home/app", "1000", "fetched"]


def test_fetch_needs_no_tools_in_the_image(mesos, marathon, directory, directory_url):
    (directory / "text").write_text("unpacked")
    with tarfile.open(directory / "site.tgz", "w:gz") as archive:
        archive.add(directory / "text", "www/index.html")
    layer = busybox_layer("mv bin/busybox httpd; rm -r bin")
    command = ["/httpd", "-f", "-h", "/mnt/mesos/sandbox/www"]
    container = load_image(mesos, "only-httpd", layer, Cmd=command)
    marathon.create(
        "/bare",
        cmd=None,
        container={**container, "portMappings": [{"containerPort": 80, "hostPort": 0}]},
        networks=BRIDGE,
        uris=[f"{directory_url}/site.tgz"],
        taskKillGracePeriodSeconds=0,
    )
    assert pages(marathon.deployed("/bare", 1)) == ["unpacked"]


@process_and_container
def test_failed_fetch_is_reported_and_retried(marathon, directory, directory_url, container):
    fetch = [{"uri": f"{directory_url}/late"}]
    marathon.create("/late", cmd=serving("cat late"), container=container, fetch=fetch)
    failure = wait_for("a failure", lambda: marathon.client.get_app("/late").last_task_failure)
    assert failure.state == "TASK_FAILED"
    (directory / "partial").write_text("fetched")
    (directory / "partial").rename(directory / "late")
    assert pages(marathon.deployed("/late", 1)) == ["fetched"]
