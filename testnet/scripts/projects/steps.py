"""The cluster setup of the project tests, and their common steps."""

from collections.abc import Iterable
from pathlib import Path

from ..cluster import DOCKER_LISTEN, Cluster, Setup
from ..common import Agent, apt_install, expect, run, wait_until
from ..common.docker import DOCKER_PACKAGES
from ..common.hosts import Host
from ..compose.steps import Json, Project, Workstation
from ..docker.client import install_tools
from ..replication.steps import TIMEOUT, Volume
from ..volumes.steps import archives


def project_volume(cluster: Cluster, project: Project) -> Volume:
    return Volume(cluster, f"{project.name}.starling")


def summary(host: Host, project: Project) -> Json:
    """Return the project's item in this host's list."""
    items = [item for item in host.listed("projects") if item["name"] == project.name]
    expect(f"projects named {project.name}", len(items), 1)
    return items[0]


def wait_for_verdict(host: Host, project: Project, *, survives: bool) -> None:
    def settled() -> bool:
        verdict = summary(host, project)["verdict"] or {}
        expect(str(verdict), (verdict.get("survives"), verdict.get("pending")), (survives, False))
        return True

    wait_until(f"the verdict on {project.name}", settled, TIMEOUT)


def running(host: Host, project: Project) -> set[str]:
    """Return the project's services that run on this host."""
    return {
        task["labels"]["com.docker.compose.service"]
        for task in host.listed("tasks")
        if (task["state"], task.get("node_name")) == ("running", host.name)
        and task.get("labels", {}).get("com.docker.compose.project") == project.name
    }


def wait_for_services(host: Host, project: Project, services: Iterable[str]) -> None:
    """Wait until exactly these services run on the host."""
    expected = set(services)

    def started() -> bool:
        expect("services", running(host, project), expected)
        return True

    wait_until(f"{project.name} to run on {host.name}", started, TIMEOUT)


def without_checkout(host: Host, project: Project) -> Project:
    """Return the project as used from a host that has only its Compose file."""
    other = Project(host, project.directory)
    other.write({"compose.yaml": (project.files / "compose.yaml").read_text()})
    return other


def append(project: Project, service: str, files: Iterable[str], word: str) -> None:
    """Append a word to files in a container, and sync them."""
    project.sh(service, "; ".join(f"echo {word} >>{file}; sync -f {file}" for file in files))


def contents(project: Project, service: str, files: Iterable[str]) -> dict[str, str]:
    """Return the words of files in a container. A missing file has none."""
    output = project.sh(service, "; ".join(f"echo {file}=$(cat {file})" for file in files))
    return dict(line.split("=", 1) for line in output.splitlines())


def install() -> None:
    apt_install("busybox-static", "curl", "git", "tzdata", *DOCKER_PACKAGES)
    install_tools()
    archives()


def _mount(scratch: Path) -> None:
    # The hosts' disks are much faster in memory.
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)


def _prepare(cluster: Cluster) -> None:
    operator = Agent(cluster.first.binary, cluster.scratch / "operator")
    # The hosts have their own mount namespaces by now, so they cannot see the operator's files.
    run("mount", "-t", "tmpfs", "tmpfs", cluster.scratch / "operator")
    operator.cli("login", cluster.first.cli("invite", "--operator", "-q").stdout.strip())
    for host in cluster.hosts:
        for image in ("busybox", "stateful"):
            host.cli("image", "load", "-i", archives()[image])


def _reset(cluster: Cluster) -> None:
    """Only `--force` removes a project's volume that has relative paths."""
    host = cluster.first
    if jobs := [job["id"] for job in host.listed("jobs", all="true")]:
        host.cli("rm", "-v", *jobs)
    if volumes := [name for name in cluster.volumes() if name.endswith(".starling")]:
        wait_until("the removal", lambda: host.cli("volume", "rm", "--force", *volumes))
    cluster.reset()


SETUP = Setup(
    flags=[DOCKER_LISTEN],
    hosts=[Workstation] * 3,
    disk_bytes=8 << 30,
    install=install,
    mount=_mount,
    prepare=_prepare,
    reset=_reset,
)
