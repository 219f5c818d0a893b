"""A project with copies is neither read nor changed away from its volume's majority."""

import pytest

from ..common import wait_until
from ..common.hosts import partitioned
from ..compose.steps import home_project, service
from .steps import (
    TIMEOUT,
    append,
    contents,
    project_volume,
    wait_for_services,
    wait_for_verdict,
    without_checkout,
)


@pytest.mark.fresh_cluster
def test_an_isolated_home_cannot_overrule_the_majority(cluster):
    home, project = cluster.first, home_project(cluster, "split")
    db = service(restart="always", volumes=["rows:/db"], secrets=["key"])
    project.write({"key": "first", "other-key": "second"})
    project.define({"db": db}, volumes={"rows": None}, secrets={"key": {"file": "key"}})
    project.up("--copies=2")
    volume = project_volume(cluster, project)
    successor = volume.wait_healthy(home).replica
    wait_for_verdict(home, project, survives=True)
    append(project, "db", ["/db/rows"], "before")
    moved = without_checkout(successor, project)

    with partitioned(home):
        assert project.error("compose", "up", "-d", "--copies=1")["code"] == "no_majority"
        wait_for_services(successor, project, ["db"])
        append(moved, "db", ["/db/rows"], "majority")
        assert (
            project.error("volume", "export", volume.name, "-o", "copy.tar")["code"] == "no_lease"
        )
        assert project.error("rm", "split-db")["code"] == "no_majority"
        assert project.error("secret", "update", "split_key", "other-key")["code"] == "no_majority"
        assert project.through("docker", "down", check=False).returncode != 0
        moved.compose("restart")

    volume.wait_healthy()
    rows = wait_until("the rows", lambda: contents(project, "db", ["/db/rows"]), TIMEOUT)
    assert rows == {"/db/rows": "before majority"}
