"""The cluster setup of the pair tests, and their common steps."""

from dataclasses import replace

from ..backups.repositories import install_rclone
from ..cluster import Cluster
from ..common import Failure, apt_install, wait_until
from ..common.command import Result
from ..common.hosts import Host, wait_for_members
from ..compose.steps import Project
from ..projects import steps as projects
from ..projects.steps import project_volume, wait_for_verdict
from ..replication.steps import TIMEOUT, Roles
from ..replication.tiebreaker import install_stores, wait_for_votes
from ..volumes.steps import archives
from .hosts import Rebootable

NOT_REPLICATED = 3


def expect_accepted(result: Result) -> None:
    """Check a change that was made while the other host is away."""
    if result.returncode not in (0, NOT_REPLICATED):
        raise Failure(f"the change was refused: {result.stdout}{result.stderr}")


def problem_codes(host: Host) -> set[str]:
    return {problem["code"] for problem in host.listed("problems")}


def wait_for_problem(host: Host, code: str) -> None:
    wait_until(code, lambda: code in problem_codes(host), TIMEOUT)


def wait_until_protected(cluster: Cluster, project: Project) -> Roles:
    """Wait until the project would survive the loss of any host."""
    wait_for_members(cluster.hosts)
    if len(cluster.hosts) == 2:
        wait_for_votes(cluster)
    for host in cluster.hosts:
        wait_for_verdict(host, project, survives=True)
    return project_volume(cluster, project).wait_healthy()


def _install() -> None:
    apt_install("busybox-static", "restic")
    install_stores()
    install_rclone()
    archives()


def _prepare(cluster: Cluster) -> None:
    for host in cluster.hosts:
        host.cli("image", "load", "-i", archives()["busybox"])


def _reset(cluster: Cluster) -> None:
    projects.SETUP.reset(cluster)
    if cluster.first.read("tiebreaker")["repository"]:
        cluster.first.cli("cluster", "tiebreaker", "rm")


SETUP = replace(
    projects.SETUP,
    flags=(),
    hosts=[Rebootable] * 2,
    install=_install,
    prepare=_prepare,
    reset=_reset,
)
