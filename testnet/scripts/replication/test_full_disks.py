"""A primary whose disk is too full for its tasks hands its volumes over."""

import os

import pytest

from ..common import wait_until
from ..common.images import busybox_layer
from ..hardware import disk_filled
from ..volumes.steps import BUSYBOX, RUN, daemon, expect_running, start_service
from .steps import MIB, Service, Volume, serve


def _submit(client, name, image=BUSYBOX, on_start=":"):
    """Start a service on the volume of the same name."""
    flags = ["-d", "--name", name, "--replicas=1", "-v", f"{name}:/data"]
    # It may report the first failed start, or that no node accepts the task.
    client.cli(*RUN, *flags, image, *daemon(on_start), check=False)
    return Service(name)


@pytest.mark.parametrize("reserve", [3 * MIB, 8 * MIB])
def test_primary_with_full_disk_hands_over(cluster, reserve):
    """Below half of the journal's reserve, the node does not learn that its volume has moved."""
    volume = Volume(cluster)
    roles = volume.create(cluster.first)
    service = serve(volume, roles.primary)
    roles.primary.power_off()
    roles.primary.power_on()
    os.truncate(roles.primary.path(roles.primary.data / "journal.reserve"), reserve)
    with disk_filled(roles.primary):
        roles.primary.up()
        service.expect_on(roles.replica)


def test_primary_too_full_to_learn_of_a_job_hands_over(cluster):
    roles = Volume(cluster).create(cluster.first)
    roles.primary.cli("down")
    os.truncate(roles.primary.path(roles.primary.data / "journal.reserve"), 3 * MIB)
    with disk_filled(roles.primary):
        roles.primary.up()
        _submit(roles.replica, "data").expect_on(roles.replica)


def test_primary_too_full_for_a_task_hands_over(cluster):
    """The agents have space for their journals. With 16 MiB free, a node also accepts work."""
    n1, n2, n3 = cluster.hosts
    for name, primary in {"failing": n1, "refused": n1, "large": n2}.items():
        Volume(cluster, name).create_on(primary, n3)
        start_service(cluster, f"beside-{name}", "-v", f"{name}:/data")
        expect_running(cluster, f"beside-{name}", primary)
    n2.cli("rm", "beside-large")

    with disk_filled(n2, free=24 * MIB):
        n3.cli("image", "import", busybox_layer("yes | head -c 30M >large"), "large:1")
        large = _submit(n3, "large", image="large:1")
        with disk_filled(n1, free=12 * MIB):
            failing = _submit(n3, "failing", on_start="sleep 1; [ $(stat -fc %a /) -gt 8000 ]")
            wait_until("a refusal", lambda: n1.read(f"nodes/{n1.name}").get("declines"))
            # The other task of this volume keeps running, so none fails on the primary.
            refused = _submit(n3, "refused")
            for service in (large, failing, refused):
                service.expect_on(n3)
