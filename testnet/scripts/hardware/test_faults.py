"""Each fault reaches a container, and ends when it should."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from ..cluster import Setup, load_busybox
from ..common import Failure, wait_until
from ..volumes.steps import expect_running, start_service
from . import (
    Hardware,
    damage_block,
    disk_filled,
    disk_hung,
    disk_slow,
    make_unreadable,
    revert_disk,
    snapshot_disk,
)
from .host import CAN_LIMIT

pytestmark = pytest.mark.breadth

SMALL = Setup(hosts=[Hardware(memory_mib=256, cpus=0.25)], prepare=load_busybox)
WRITE_MIB = "dd if=/dev/zero of=/data/large bs=1M count=1 conv=fsync"


@pytest.fixture
def cluster_setup():
    return Setup(hosts=[Hardware()], prepare=load_busybox)


@pytest.fixture
def host(cluster):
    start_service(cluster, "app", "-v", "data:/data")
    expect_running(cluster, "app", cluster.first)
    return cluster.first


@pytest.fixture
def file(host):
    shell(host, "printf abc >/data/letters; sync /data/letters /data")
    (found,) = host.find("letters")
    return host.data / found.relative_to(host.path(host.data))


def shell(host, script, check=True):
    return host.cli("exec", "app", "sh", "-ec", script, check=check)


def reboot(host):
    host.power_off()
    host.boot()
    wait_until("the task", lambda: shell(host, "true"))


def test_slow_disk(host):
    with disk_slow(host, bytes_per_second=512 << 10):
        started = time.monotonic()
        shell(host, WRITE_MIB)
        assert time.monotonic() - started >= 2


def test_hung_disk(host):
    with ThreadPoolExecutor() as pool:
        with disk_hung(host):
            write = pool.submit(shell, host, WRITE_MIB)
            assert wait([write], 2).not_done
        write.result()
    with disk_hung(host):
        reboot(host)


def test_full_disk_stays_full(host):
    shell(host, WRITE_MIB)
    with disk_filled(host):
        host.find("large")[0].unlink()
        wait_until("a full disk", lambda: shutil.disk_usage(host.path(host.disk)).free == 0)
        assert shell(host, WRITE_MIB, check=False).returncode != 0
    shell(host, WRITE_MIB)


def test_damaged_block(host, file):
    damage_block(host, file)
    assert shell(host, "od -An -tx1 /data/letters").stdout.split() == ["9e", "9d", "9c"]
    for path, offset in [(file, 1 << 20), (Path("/etc/passwd"), 0)]:
        with pytest.raises(Failure):
            damage_block(host, path, offset)


def test_bad_sector_lasts_until_it_is_written(host, file):
    make_unreadable(host, file)
    assert shell(host, "cat /data/letters", check=False).returncode == 1
    reboot(host)
    assert shell(host, "cat /data/letters", check=False).returncode == 1
    shell(host, "dd if=/dev/zero of=/data/letters bs=4096 count=1 conv=notrunc,fsync")
    reboot(host)
    assert shell(host, "cat /data/letters").stdout == "\0" * 4096


def test_reverted_disk(host, file):
    snapshot = snapshot_disk(host)
    shell(host, "printf def >>/data/letters; sync /data/letters")
    revert_disk(host, snapshot)
    reboot(host)
    assert shell(host, "cat /data/letters").stdout == "abc"


@pytest.mark.skipif(not CAN_LIMIT, reason="a small host needs cgroup v1")
@pytest.mark.parametrize("cluster_setup", [SMALL], ids=["small"])
def test_small_host_limits_its_tasks(host):
    allocate = "dd if=/dev/zero of=/dev/null count=1 bs="
    shell(host, f"{allocate}32M")
    busy = shell(host, "time -f '%e %U' awk 'BEGIN { while (i++ < 3e6); }'")
    wall, cpu = map(float, busy.stderr.split())
    assert wall >= 3 * cpu > 0
    assert shell(host, f"{allocate}400M", check=False).returncode == 137
