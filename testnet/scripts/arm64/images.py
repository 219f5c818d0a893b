"""Builds OCI layouts with Debian's busybox-static for several platforms."""

import hashlib
import json
import shlex
from pathlib import Path

from ..common import cached
from ..common.images import busybox_layer
from ..common.recipes import BUSYBOX_CONFIG
from .debian import foreign_root

MULTI_PLATFORM = "multi:latest"
ARM32 = "arm32:latest"
ARCHITECTURES = {MULTI_PLATFORM: ["amd64", "arm64"], ARM32: ["armhf"]}
# By Debian's names.
PLATFORMS = {
    "amd64": {"os": "linux", "architecture": "amd64"},
    "arm64": {"os": "linux", "architecture": "arm64", "variant": "v8"},
    "armhf": {"os": "linux", "architecture": "arm", "variant": "v7"},
}
MEDIA_TYPE = "application/vnd.oci.image"

Descriptor = dict[str, object]


def image_layout(name: str) -> Path:
    """Return the cached layout. In each image, /etc/architecture has Debian's name for it."""
    layers = {architecture: _layer(architecture) for architecture in ARCHITECTURES[name]}

    def build(layout: Path) -> None:
        (layout / "blobs/sha256").mkdir(parents=True)
        images = [_add_image(layout, architecture, layer) for architecture, layer in layers.items()]
        entry = _add_document(layout, "index", manifests=images) if len(images) > 1 else images[0]
        entry["annotations"] = {"io.containerd.image.name": name}
        (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [entry]}))
        (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))

    return cached("busybox-oci", (name, layers, PLATFORMS, BUSYBOX_CONFIG), build)


def _layer(architecture: str) -> Path:
    busybox = shlex.quote(str(foreign_root(architecture, "busybox-static") / "bin/busybox"))
    return busybox_layer(f"cp {busybox} bin; echo {architecture} >etc/architecture")


def _add_image(layout: Path, architecture: str, archive: Path) -> Descriptor:
    platform = PLATFORMS[architecture]
    layer = _add_blob(layout, f"{MEDIA_TYPE}.layer.v1.tar", archive.read_bytes())
    rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
    content = json.dumps({**platform, "config": BUSYBOX_CONFIG, "rootfs": rootfs}).encode()
    config = _add_blob(layout, f"{MEDIA_TYPE}.config.v1+json", content)
    return _add_document(layout, "manifest", config=config, layers=[layer]) | {"platform": platform}


def _add_document(layout: Path, kind: str, **fields: object) -> Descriptor:
    media_type = f"{MEDIA_TYPE}.{kind}.v1+json"
    document = {"schemaVersion": 2, "mediaType": media_type, **fields}
    return _add_blob(layout, media_type, json.dumps(document).encode())


def _add_blob(layout: Path, media_type: str, content: bytes) -> Descriptor:
    digest = hashlib.sha256(content).hexdigest()
    (layout / "blobs/sha256" / digest).write_bytes(content)
    return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(content)}
