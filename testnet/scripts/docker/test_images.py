"""Image commands and the classic builder."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ..cluster import Cluster
from ..common import expect, image_archive, run
from ..common.hosts import GATEWAY
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from ..volumes.steps import eventually
from .client import Client, install_tools
from .install import crun_files, install_buildx
from .registry import Registry, running_registry
from .steps import BUSYBOX, clients, mounted

pytestmark = pytest.mark.breadth

REGISTRY = f"{GATEWAY}:5000"
DOCKERFILE = f"""FROM {BUSYBOX} AS wanted
ARG WORD
COPY . /context
RUN echo $WORD >/word
CMD cat /word; ls /context

FROM wanted
RUN false
"""


def test_load_and_save(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    config = {**BUSYBOX_CONFIG, "Cmd": ["echo", "loaded"]}
    first.cli("load", "-i", write_archive("parcel", [busybox_layer()], config))
    image = first.inspect("image", "parcel")
    expect("command", image["Config"]["Cmd"], config["Cmd"])
    listed = partial(second.column, "ID", "images", "--no-trunc", "parcel")
    eventually("the image on another peer", listed, [image["Id"]])
    expect("output", second.output("run", "--rm", "parcel"), "loaded")

    second.cli("tag", "parcel", "team/parcel:2")
    archive = cluster.scratch / "parcel.tar"
    second.cli("save", "-o", archive, "team/parcel:2")
    second.cli("rmi", "team/parcel:2", "parcel")
    expect("the image of another node", first.inspect("image", "parcel")["Id"], image["Id"])
    first.cli("rmi", "parcel")
    eventually("the removed image", listed, [])
    third.cli("load", "-i", archive)
    expect("id after save and load", third.inspect("image", "team/parcel:2")["Id"], image["Id"])


def test_pull_and_push(cluster: Cluster) -> None:
    first, second, third = clients(cluster)
    cluster.configure_nodes("--plain-registry", REGISTRY)
    with running_registry(cluster.scratch, REGISTRY) as registry:
        ids = {}
        for name in ("pulled", "implicit"):
            config = {**BUSYBOX_CONFIG, "Cmd": ["echo", name]}
            ids[name] = registry.publish(write_archive(name, [busybox_layer()], config), name)
        first.cli("pull", f"{REGISTRY}/pulled")
        expect("id", first.inspect("image", f"{REGISTRY}/pulled")["Id"], ids["pulled"])
        expect("run pulls", second.output("run", "--rm", f"{REGISTRY}/implicit"), "implicit")
        expect("a missing tag", third.exit_code("pull", f"{REGISTRY}/pulled:nosuch"), 1)
        first.cli("tag", f"{REGISTRY}/pulled", f"{REGISTRY}/pushed:1")
        first.cli("push", f"{REGISTRY}/pushed:1")
        expect("pushed image", registry.image_id("pushed", "1"), ids["pulled"])
    expect("without the registry", third.output("run", "--rm", f"{REGISTRY}/pulled"), "pulled")
    cluster.configure_nodes("--plain-registry=none")


def test_mirror_and_authority_of_the_cluster(cluster: Cluster) -> None:
    """The name upstream.test does not resolve, so only a mirror can serve its images."""
    _, second, third = clients(cluster)
    n3 = cluster.hosts[2]

    def publish(registry: Registry, repository: str) -> str:
        config = {**BUSYBOX_CONFIG, "Cmd": ["echo", registry.address, repository]}
        return registry.publish(write_archive("mirrored", [busybox_layer()], config), repository)

    def pulled(client: Client, name: str) -> str:
        client.cli("pull", name)
        return str(client.inspect("image", name)["Id"])

    with (
        running_registry(cluster.scratch, f"{GATEWAY}:5443", tls=True) as mirror,
        running_registry(cluster.scratch, REGISTRY) as own,
    ):
        assert mirror.authority
        image = publish(mirror, "shared")
        expect("an untrusted pull", second.exit_code("pull", f"{mirror.address}/shared"), 1)
        flag = f"--registry-mirror=upstream.test={mirror.address}"
        cluster.configure_nodes(flag, "--registry-ca", mirror.authority)
        expect("the mirror's image", pulled(second, "upstream.test/shared"), image)

        publish(mirror, "overridden")
        image = publish(own, "overridden")
        settings = n3.path(n3.data / "registries.json")
        settings.write_text(
            json.dumps({"mirrors": {"upstream.test": [REGISTRY]}, "plain": [REGISTRY]})
        )
        expect(
            "the image of the node's own mirror", pulled(third, "upstream.test/overridden"), image
        )
        settings.unlink()
    cluster.configure_nodes("--registry-mirror=upstream.test=none", "--registry-ca=none")


def test_classic_build(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    files = {"Dockerfile": DOCKERFILE, ".dockerignore": "secret\n", "kept": "", "secret": ""}
    context = cluster.write("context", files)
    build = ["build", "--build-arg", "WORD=built", "--label", "made=here"]
    identifier = first.output(*build, "-q", "--target", "wanted", "-t", "built:1", context)
    image = first.inspect("image", "built:1")
    expect("id and label", (image["Id"], image["Config"]["Labels"]["made"]), (identifier, "here"))
    output = partial(second.output, "run", "--rm", "--pull=never", "built:1")
    eventually("the image on another peer", output, "built\nDockerfile\nkept")
    expect("a failing step", first.exit_code(*build, "-t", "built:2", context), 1)
    expect("image of the failed build", first.rows("images", "built:2"), [])


def test_build_options(cluster: Cluster) -> None:
    first, second, _ = clients(cluster)
    dockerfile = f"FROM {BUSYBOX}\nCOPY . /in\nRUN grep far /etc/hosts >/in/hosts\n"
    files = {
        "Dockerfile": dockerfile,
        ".dockerignore": "\ufeff * \n! kept \n",
        "kept": "",
        "no": "",
    }
    first.cli("build", "--add-host=far:192.0.2.7", "-t", "hosts", cluster.write("spaces", files))
    seen = first.output("run", "--rm", "hosts", "sh", "-c", "ls /in; cat /in/hosts").split()
    expect("files and hosts", seen, ["hosts", "kept", "192.0.2.7", "far"])

    first.cli("build", "-t", "empty", "-", stdin="FROM scratch\nLABEL a=b\n")
    eventually(
        "without layers", lambda: second.inspect("image", "empty")["Config"]["Labels"], {"a": "b"}
    )
    archive = cluster.scratch / "empty.tar"
    second.cli("save", "-o", archive, "empty")
    first.cli("rmi", "empty")
    first.cli("load", "-i", archive)
    expect("running it", first.exit_code("run", "--rm", "empty", "true"), 125)


@pytest.fixture
def buildkit_mirror(cluster: Cluster) -> Iterator[None]:
    """Serve busybox as the image that buildx pulls, so that no request goes to Docker Hub."""
    config = cluster.first.path(cluster.first.data / "registries.json")
    config.write_text(json.dumps({"mirrors": {"docker.io": [REGISTRY]}, "plain": [REGISTRY]}))
    with running_registry(cluster.scratch, REGISTRY) as registry:
        registry.publish(image_archive("busybox"), "moby/buildkit", "buildx-stable-1")
        yield
    config.unlink()


@pytest.mark.usefixtures("buildkit_mirror")
def test_build_with_buildx_installed(cluster: Cluster) -> None:
    home = cluster.scratch / "buildx-home"
    client = Client(install_tools(), cluster.docker().socket, home)
    (home / ".docker/cli-plugins/docker-buildx").symlink_to(install_buildx())
    client.cli("buildx", "version")
    context = cluster.write("buildx", {"Dockerfile": f"FROM {BUSYBOX}\nCMD echo built\n"})
    del client.env["DOCKER_BUILDKIT"]
    result = client.cli("build", "-t", "hinted", context, check=False)
    assert result.returncode != 0
    assert "DOCKER_BUILDKIT=0" in result.stderr
    expect("what buildx left", client.rows("ps", "-a") + client.rows("volume", "ls"), [])
    client.env["DOCKER_BUILDKIT"] = "0"
    client.cli("build", "-t", "hinted", context)
    expect("output", client.output("run", "--rm", "hinted"), "built")


def test_build_with_crun_installed(cluster: Cluster) -> None:
    """Buildah prefers crun, which refuses a host that has controllers in both cgroup versions."""
    host, client = cluster.first, cluster.docker()
    with mounted(host, "overlay", Path("/usr"), f"lowerdir={crun_files()}/usr:/usr"):
        info = json.loads(run(*host.prefix, "buildah", "info").stdout)
        expect("Buildah's default runtime", info["host"]["OCIRuntime"], "crun")
        client.cli("build", "-t", "crun", "-", stdin=f"FROM {BUSYBOX}\nRUN echo crun >/word\n")
    expect("the built file", client.output("run", "--rm", "crun", "cat", "/word"), "crun")
