"""Runs the example control plane on the cluster, and registers the pool as its node."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..common import Arg, Failure, image_archive, image_name, run, wait_until
from ..common.hosts import Host
from ..common.recipes import PATH, RECIPES, Recipe
from ..network.lab import background
from .kubectl import EXAMPLES, Kubectl

KUBELET_PORT = 10250
# Relative to the scratch directory.
ADMIN_CONFIG = Path("control-plane/admin.kubeconfig")
START_TIMEOUT = 180


def debian_archive() -> Path:
    RECIPES["debian"] = Recipe(packages=[], config={"Env": [PATH]})
    return image_archive("debian")


@contextmanager
def control_plane(
    hosts: Sequence[Host], kubectl_binary: Path, programs: Sequence[Path], scratch: Path
) -> Iterator[Kubectl]:
    """Follow the instructions at the top of the example."""
    host, work = hosts[0], scratch / ADMIN_CONFIG.parent
    work.mkdir()
    run(*host.prefix, "mount", "-t", "tmpfs", "tmpfs", "/opt")
    run(*host.prefix, "install", "-D", "-t", "/opt/kubernetes/bin", *programs)
    host.cli("image", "load", "-i", debian_archive(), timeout=600)
    host.cli("image", "tag", image_name("debian"), "debian:12")
    host.cli("node", "label", host.name, "kubernetes=control-plane")
    script = shutil.copy(EXAMPLES / "kubernetes-credentials.sh", work)
    environment = host.env | {"PATH": f"{host.binary.parent}:{PATH.removeprefix('PATH=')}"}
    run(*host.prefix, "env", "-C", work, "sh", script, host.address, env=environment)
    host.cli("deploy", EXAMPLES / "kubernetes-control-plane.toml")

    kubectl = Kubectl(kubectl_binary, scratch / ADMIN_CONFIG)
    wait_until("the API server", lambda: kubectl("get", "--raw=/readyz"), START_TIMEOUT, 1)
    node: list[Arg] = ["--kubeconfig", kubectl.config, "--listen", f"{host.address}:{KUBELET_PORT}"]
    variables = [f"{name}={value}" for name, value in host.env.items()]
    command: list[Arg] = [
        "env",
        *variables,
        host.binary,
        "kube-node",
        *node,
        "--client-ca",
        work / "ca.pem",
    ]
    log = work / "kube-node.log"
    with background(*host.prefix, *command, log=log):
        try:
            kubectl.wait("create", "node/starling")
            kubectl.wait("condition=Ready", "node/starling")
        except Failure as failure:
            raise Failure(f"{failure}\nkube-node:\n{log.read_text()[-2000:]}") from failure
        yield kubectl
