"""Debian's docker-registry, filled over HTTP so that no engine under test takes part."""

import gzip
import hashlib
import json
import ssl
import tarfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..common import Failure, run, wait_until
from ..network.lab import background

REGISTRY_PACKAGES = ["docker-registry", "openssl"]
MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
CONFIG = "application/vnd.docker.container.image.v1+json"
LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"


class Registry:
    def __init__(self, address: str, authority: Path | None = None) -> None:
        self.address = address
        # Of its certificate, if it uses TLS.
        self.authority = authority
        self._origin = f"{'https' if authority else 'http'}://{address}"
        self._tls = ssl.create_default_context(cafile=authority) if authority else None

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
        url = path if "://" in path else f"{self._origin}/v2/{path}"
        accepted = f"{MANIFEST}, application/vnd.oci.image.manifest.v1+json"
        headers = {"Content-Type": MANIFEST, "Accept": accepted}
        try:
            request = urllib.request.Request(url, body, headers, method=method)
            return urllib.request.urlopen(request, context=self._tls)
        except OSError as error:
            raise Failure(f"{method} {url}: {error}") from error

    def _upload(self, repository: str, media_type: str, blob: bytes) -> dict[str, object]:
        digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
        location = self.request("POST", f"{repository}/blobs/uploads/", b"").headers["Location"]
        self.request("PUT", f"{location}&digest={digest}", blob)
        return {"mediaType": media_type, "size": len(blob), "digest": digest}


def _issue_certificate(directory: Path, ip: str) -> None:
    """Write ca.pem, and the server.pem and server.key that it has issued."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    for name, *flags in (
        ("ca", "-addext", "keyUsage=critical,keyCertSign"),
        (
            *("server", "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", f"subjectAltName=IP:{ip}"),
            *("-addext", "basicConstraints=critical,CA:FALSE"),
        ),
    ):
        files = ["-out", f"{name}.pem", "-keyout", f"{name}.key"]
        run(*new, "-nodes", "-subj", f"/CN=registry {name}", *files, *flags, cwd=directory)


@contextmanager
def running_registry(scratch: Path, address: str, *, tls: bool = False) -> Iterator[Registry]:
    """Serve a registry at `HOST:PORT`. With TLS, the host must be an IP address."""
    directory = scratch / ("tls-registry" if tls else "registry")
    directory.mkdir(exist_ok=True)
    http: dict[str, object] = {"addr": address}
    if tls:
        _issue_certificate(directory, address.partition(":")[0])
        http["tls"] = {"certificate": f"{directory}/server.pem", "key": f"{directory}/server.key"}
    storage = {"filesystem": {"rootdirectory": str(directory)}}
    config = directory.with_suffix(".json")
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": http}))
    registry = Registry(address, directory / "ca.pem" if tls else None)
    with background("docker-registry", "serve", config, log=directory.with_suffix(".log")):
        wait_until("the registry", lambda: registry.request("GET", ""), interval=0.05)
        yield registry
