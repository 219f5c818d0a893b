"""Images with more than busybox. Only the tests that use one load it."""

from pathlib import Path

from ...common.images import busybox_layer, write_images
from ...common.recipes import BUSYBOX_CONFIG
from ...docker.steps import curl_layer
from ..install import install_control_plane

CURL = "curl:1"
TOOLS = "tools:1"


def curl_archive() -> Path:
    layers = [busybox_layer(), curl_layer()]
    return write_images("kubernetes-curl", {CURL: (layers, BUSYBOX_CONFIG)})


def tools_archive() -> Path:
    """It adds etcd, which serves HTTPS and gRPC health checks."""
    etcd, *_ = install_control_plane()
    layers = [busybox_layer(f"cp '{etcd}' bin/"), curl_layer()]
    return write_images("kubernetes-tools", {TOOLS: (layers, BUSYBOX_CONFIG)})
