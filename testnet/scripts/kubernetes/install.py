"""Installs kubectl and the Kubernetes control plane from conda-forge."""

from pathlib import Path

from ..common.conda import conda_program

VERSION = "1.34.3"


def install_kubectl() -> Path:
    return conda_program("kubectl", f"kubernetes-client={VERSION}")


def install_control_plane() -> list[Path]:
    servers = conda_program("kube-apiserver", f"kubernetes-server={VERSION}")
    others = [servers.with_name(it) for it in ("kube-scheduler", "kube-controller-manager")]
    return [conda_program("etcd", "etcd=3.4.16"), servers, *others]
