"""Runs the example control plane on the cluster, and registers the pool as its node."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..common import Arg, Failure, expect, image_archive, image_name, run, wait_until
from ..common.hosts import Host
from ..common.recipes import PATH, RECIPES, Recipe
from ..network.lab import background
from .kubectl import EXAMPLES, IDLE, Kubectl, eventually, pod
from .target import Target

KUBELET_PORT = 10250
START_TIMEOUT = 180


def debian_archive() -> Path:
    RECIPES["debian"] = Recipe(packages=[], config={"Env": [PATH]})
    return image_archive("debian")


@contextmanager
def control_plane(
    hosts: Sequence[Host], kubectl_binary: Path, programs: Sequence[Path], scratch: Path
) -> Iterator[Kubectl]:
    """Follow the instructions at the top of the example."""
    host, work = hosts[0], scratch / "control-plane"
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

    kubectl = Kubectl(kubectl_binary, work / "admin.kubeconfig")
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


def virtual_node(target: Target) -> None:
    kubectl = target.kubectl
    capacity = kubectl.get("node", "starling")["status"]["capacity"]
    expect("CPUs of the three hosts", capacity["cpu"] in ("24", "24000m"), True)

    kubectl.apply(pod("private", f"echo private; {IDLE}"))
    eventually("the log through the API server", lambda: kubectl("logs", "private"), "private\n")
    path = f"containerLogs/{kubectl.namespace}/private/main"
    url = f"https://{target.hosts[0].address}:{KUBELET_PORT}/{path}"
    curl = ["curl", "-fsS", "--insecure", "--max-time", "10", url]
    certificate = kubectl.config.with_name("admin.pem")
    expect("log with a client certificate", run(*curl, "--cert", certificate).stdout, "private\n")
    anonymous = run(*curl, check=False)
    expect("log without one", (anonymous.returncode != 0, anonymous.stdout), (True, ""))


def refused_pod(target: Target) -> None:
    kubectl = target.kubectl
    volumes = [{"name": "share", "nfs": {"server": "nfs.test", "path": "/"}}]
    mount = {"volumeMounts": [{"name": "share", "mountPath": "/share"}]}
    kubectl.apply(pod("refused", IDLE, mount, volumes=volumes))
    kubectl.wait("jsonpath={.status.reason}=ProviderFailed", "pod/refused")
    expect("the field is named", "nfs" in kubectl.get("pod", "refused")["status"]["message"], True)
    expect("tasks", target.tasks(), [])


TESTS = [virtual_node, refused_pod]
