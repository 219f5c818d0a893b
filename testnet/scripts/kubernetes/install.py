"""Installs Kubernetes clients and the control plane."""

from pathlib import Path

from ..common import cached, run
from ..common.conda import conda_program
from ..common.debian import INSTALL_TIMEOUT
from ..common.venv import venv_python

VERSION = "1.34.3"
HELM_VERSIONS = {3: "3.19.0", 4: "4.2.0"}
K9S_VERSION = "0.50.18"


def install_kubectl() -> Path:
    return conda_program("kubectl", f"kubernetes-client={VERSION}")


def install_control_plane() -> list[Path]:
    servers = conda_program("kube-apiserver", f"kubernetes-server={VERSION}")
    others = [servers.with_name(it) for it in ("kube-scheduler", "kube-controller-manager")]
    return [conda_program("etcd", "etcd=3.4.16"), servers, *others]


def install_helm(major: int) -> Path:
    return conda_program("helm", f"kubernetes-helm={HELM_VERSIONS[major]}")


def install_k9s() -> Path:
    return conda_program("k9s", f"k9s={K9S_VERSION}")


def install_python_client() -> Path:
    """Return a directory for the `PYTHONPATH` of `venv_python`."""
    python, requirements = venv_python(), Path(__file__).parent / "clients/requirements.txt"

    def build(target: Path) -> None:
        options = [f"--target={target}", f"--requirement={requirements}"]
        run(python, "-m", "pip", "install", *options, timeout=INSTALL_TIMEOUT)

    return cached("kubernetes-client", (python, requirements.read_text()), build)
