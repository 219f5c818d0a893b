"""`starling build` and Compose's `build` with Buildah and Docker. No registry is reachable."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from ..cluster import Cluster
from ..common import Arg, expect
from ..common.docker import Docker
from ..common.images import busybox_layer
from .steps import (
    Json,
    Project,
    error_of,
    new_project,
    remote_project,
    service,
)

pytestmark = pytest.mark.breadth

STAGES = """ARG BASE=busybox
FROM $BASE AS first
ARG WORD=default
RUN echo $WORD >/word && cat /proc/sys/kernel/random/uuid >/random
COPY . /context
CMD ["cat", "/word"]

FROM busybox:latest
COPY --from=first /word /copied
USER app
CMD ["sh", "-c", "echo $(id -un) $(cat /copied)"]
"""
# Docker's classic builder refuses --mount, and only Buildah creates .containerenv.
NAMES_ITS_BUILDER = """FROM busybox
RUN --mount=type=tmpfs,target=/tmp \\
    if [ -e /run/.containerenv ]; then echo buildah; else echo docker; fi >/builder
CMD ["cat", "/builder"]
"""


def output_of(cluster: Cluster, image: str, *command: Arg) -> str:
    """Run an image on a node that did not build it."""
    flags = ["--rm", "--pull", "never", "--constraint", "node.hostname==n3"]
    return cluster.hosts[2].cli("run", *flags, image, *command).stdout.strip()


def check_dockerfile(cluster: Cluster, project: Project, env: dict[str, str]) -> None:
    project.write({"Dockerfile": STAGES, ".dockerignore": "*.key\nDockerfile\n.*\n"})
    project.write({"kept": "", "private.key": ""})
    name = project.name

    project.cli("build", "-t", name, "-t", f"{name}:2", "--build-arg", "WORD=given", ".", env=env)
    expect("the last stage", output_of(cluster, name), "app given")
    expect("the second tag", output_of(cluster, f"{name}:2"), "app given")

    def first_stage(*flags: str) -> list[str]:
        project.cli("build", "-t", name, "--target", "first", *flags, ".", env=env)
        return output_of(cluster, name, "sh", "-c", "cat /random /word; ls -A /context").split()

    random, *rest = first_stage()
    expect("the default argument and the context", rest, ["default", "kept"])
    project.write({"added": ""})
    expect("a cached step before a new file", first_stage(), [random, "default", "added", "kept"])
    expect("--no-cache reuses the step", first_stage("--no-cache")[0] == random, False)


def test_arguments_targets_and_cache(cluster: Cluster) -> None:
    check_dockerfile(cluster, new_project(cluster, "stages"), {})


def test_base_from_the_cluster(cluster: Cluster) -> None:
    """The builder has never seen the base, and its name then moves to another image."""
    n2 = cluster.hosts[1]
    project = new_project(cluster, "derived")
    dockerfile = "FROM team/base:1\nRUN cp /version /copy\nRUN mv /copy /last\nCMD cat /last\n"
    project.write({"docker/other.Dockerfile": dockerfile})
    for version in ("1", "2"):
        n2.cli("image", "import", busybox_layer(f"echo {version} >version"), "team/base:1")
        project.cli("build", "-t", "derived", "-f", "docker/other.Dockerfile", ".")
        expect("the base's version", output_of(cluster, "derived"), version)


def test_failed_builds(cluster: Cluster) -> None:
    project = new_project(cluster, "broken")
    build = ["build", "-t", "broken", "."]
    expect("without a Dockerfile", project.error(*build)["code"], "build_failed")
    project.write({"Dockerfile": "FROM busybox\nRUN echo $((6 * 7))nd; false\n"})
    error = project.error(*build)
    expect("with a failing step", error["code"], "build_failed")
    expect(f"{error} has the step's output", "42nd" in str(error), True)

    error = error_of(project.cli("--json", *build, check=False, env={"PATH": "/nonexistent"}))
    expect("without a builder", error["code"], "no_builder")
    expect(f"{error} names a package", "buildah" in error["hint"], True)
    expect("the image", project.error("image", "inspect", "broken")["code"], "no_such_image")


def test_compose_builds(cluster: Cluster) -> None:
    project = remote_project(cluster, "built")
    dockerfile = "FROM busybox\nARG WORD\nCOPY file /file\nRUN echo $WORD >>/file\n"
    project.write({"app/Dockerfile": dockerfile, "app/file": "1"})
    build = {"context": "app", "args": {"WORD": "a"}}
    services = {
        "always": service(image="built", build=build, restart="always"),
        "once": service(image="built"),
        "other": service(),
    }
    project.define(services)
    project.up()
    expect("the built file", project.sh("always", "cat /file"), "1a")
    expect("changes after a cached build", project.up("--build"), [])
    project.write({"app/file": "2"})
    expect("changes without --build", project.up(), [])
    expect("changes with --build", project.up("--build"), ["always", "once"])
    expect("files", [project.sh(name, "cat /file") for name in ("always", "once")], ["2a", "2a"])
    project.compose("build", "--build-arg", "WORD=b")
    expect("the file with another argument", output_of(cluster, "built", "cat", "/file"), "2b")


@contextmanager
def with_dockerd(cluster: Cluster, project: Project) -> Iterator[dict[str, str]]:
    """Yield an environment that has Debian's Docker and its daemon, besides Buildah."""
    (project.files.parent / "bin").mkdir(exist_ok=True)
    (project.files.parent / "bin/docker").unlink(missing_ok=True)
    (project.files.parent / "bin/docker").symlink_to("/usr/bin/docker")
    # In this network namespace, Docker's firewall rules would partition the hosts.
    with Docker(cluster.scratch / "docker", prefix=["unshare", "--net"]) as docker:
        path = f"{project.files.parent / 'bin'}:{os.environ['PATH']}"
        yield {"PATH": path, "DOCKER_HOST": docker.env["DOCKER_HOST"]}


def test_choice_of_builder(cluster: Cluster) -> None:
    project = remote_project(cluster, "chosen")
    project.write({"Dockerfile": NAMES_ITS_BUILDER})
    build = ["--json", "build", "-t", "chosen", "."]

    def builder(env: dict[str, str], *flags: str) -> str:
        project.cli(*build, *flags, env=env)
        return output_of(cluster, "chosen")

    def error(env: dict[str, str], *flags: str) -> Json:
        return error_of(project.cli(*build, *flags, check=False, env=env))

    with with_dockerd(cluster, project) as env:
        expect("the chosen builder", builder(env, "--builder=buildah"), "buildah")
        # The first build has left the base on n1 without its name.
        expect("the default", builder(env), "docker")
        failure = error(env, "--builder=buildah", "--target=missing")
        assert failure["code"] == "build_failed" and "--builder" in failure["hint"]

    env["DOCKER_HOST"] = f"unix://{cluster.docker().socket}"
    expect("Starling as Docker", error(env, "--builder=docker")["code"], "no_builder")
    expect("the default with Starling's socket", builder(env), "buildah")


@pytest.mark.on_request("docker")
def test_docker_as_builder(cluster: Cluster) -> None:
    project = remote_project(cluster, "with-docker")
    with with_dockerd(cluster, project) as env:
        check_dockerfile(cluster, project, {**env, "STARLING_BUILDER": "docker"})
