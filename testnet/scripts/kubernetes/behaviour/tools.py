"""An image with busybox, curl and etcd, which serves HTTPS and gRPC health checks."""

from pathlib import Path

from ...common.images import busybox_layer, write_images
from ...common.recipes import BUSYBOX_CONFIG
from ...docker.steps import curl_layer
from ..install import install_control_plane

TOOLS = "tools:1"


def tools_archive() -> Path:
    etcd, *_ = install_control_plane()
    layers = [busybox_layer(f"cp '{etcd}' bin/"), curl_layer()]
    return write_images("kubernetes-tools", {TOOLS: (layers, BUSYBOX_CONFIG)})
