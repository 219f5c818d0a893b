"""Debian's docker-registry, filled over HTTP so that no engine under test takes part."""

import gzip
import hashlib
import json
import tarfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..common import Failure, wait_until
from ..network.lab import background

REGISTRY_PACKAGES = ["docker-registry"]
MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
CONFIG = "application/vnd.docker.container.image.v1+json"
LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"


class Registry:
    def __init__(self, address: str) -> None:
        self.address = address

    def publish(self, archive: Path, repository: str, tag: str = "latest") -> str:
        """Upload the first image of an archive, and return the image's id."""
        with tarfile.open(archive) as tar:

            def read(name: str) -> bytes:
                file = tar.extractfile(name)
                assert file
                return file.read()

            image = json.loads(read("manifest.json"))[0]
            config = self._upload(repository, CONFIG, read(image["Config"]))
            packed = [gzip.compress(read(name), 1, mtime=0) for name in image["Layers"]]
        layers = [self._upload(repository, LAYER, layer) for layer in packed]
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers}
        self.request("PUT", f"{repository}/manifests/{tag}", json.dumps(manifest).encode())
        return str(config["digest"])

    def image_id(self, repository: str, tag: str) -> str:
        manifest = json.load(self.request("GET", f"{repository}/manifests/{tag}"))
        return str(manifest["config"]["digest"])

    def request(self, method: str, path: str, body: bytes | None = None) -> Any:
        url = path if path.startswith("http:") else f"http://{self.address}/v2/{path}"
        accepted = f"{MANIFEST}, application/vnd.oci.image.manifest.v1+json"
        headers = {"Content-Type": MANIFEST, "Accept": accepted}
        try:
            return urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method))
        except OSError as error:
            raise Failure(f"{method} {url}: {error}") from error

    def _upload(self, repository: str, media_type: str, blob: bytes) -> dict[str, object]:
        digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
        location = self.request("POST", f"{repository}/blobs/uploads/", b"").headers["Location"]
        self.request("PUT", f"{location}&digest={digest}", blob)
        return {"mediaType": media_type, "size": len(blob), "digest": digest}


@contextmanager
def running_registry(scratch: Path, address: str) -> Iterator[Registry]:
    """Serve an empty registry without TLS at `HOST:PORT`."""
    storage = {"filesystem": {"rootdirectory": str(scratch / "registry")}}
    config = scratch / "registry.json"
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": address}}))
    registry = Registry(address)
    with background("docker-registry", "serve", config, log=scratch / "registry.log"):
        wait_until("the registry", lambda: registry.request("GET", ""), interval=0.05)
        yield registry
