"""Builds uncompressed image archives in the format of `docker save`, without a registry."""

import hashlib
import json
import shutil
import stat
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from .cache import cached
from .checks import Failure
from .command import run
from .debian import apt_install, base_rootfs, install_into
from .recipes import BUSYBOX_CONFIG, BUSYBOX_SETUP, RECIPES

EPOCH = "1970-01-01T00:00:00Z"

# Cached layers and an OCI `config` object.
Image = tuple[Sequence[Path], Mapping[str, object]]


def image_name(application: str) -> str:
    """Return the name under which the application's archive loads."""
    return f"{application}:latest"


def image_archive(application: str) -> Path:
    """Return the cached archive of `busybox` or of an application in `RECIPES`."""
    if application == "busybox":
        return write_archive(application, [busybox_layer()], BUSYBOX_CONFIG)
    if application not in RECIPES:
        raise Failure(f"no image {application!r}; choose from busybox, {', '.join(RECIPES)}")
    return write_archive(application, image_layers(application), RECIPES[application].config)


def image_layers(application: str) -> list[Path]:
    """Return the cached layers of an application in `RECIPES`."""
    base = base_rootfs()
    layers = [
        cached("debian.tar", base.name, lambda layer: _pack(base, layer)),
        _package_layer(application, base),
    ]
    if RECIPES[application].scripts:
        layers.append(_script_layer(application))
    return layers


def busybox_layer(setup: str = "") -> Path:
    """Return a cached busybox layer. The shell script `setup` runs in its top directory."""

    def build(layer: Path) -> None:
        apt_install("busybox-static")
        root = layer.with_name("root")
        (root / "bin").mkdir(parents=True)
        shutil.copy("/bin/busybox", root / "bin")
        run("sh", "-ec", BUSYBOX_SETUP + setup, cwd=root)
        _pack(root, layer)

    return cached("busybox-layer.tar", BUSYBOX_SETUP + setup, build)


def write_archive(name: str, layers: Sequence[Path], config: Mapping[str, object]) -> Path:
    """Return the cached archive of an image made of cached layers and an OCI `config` object."""
    return write_images(name, {image_name(name): (layers, config)})


def write_images(name: str, images: Mapping[str, Image]) -> Path:
    """Return a cached archive of several images, by tag. It holds each shared layer once."""

    def build(archive: Path) -> None:
        digests = {layer: _digest(layer) for layers, _ in images.values() for layer in layers}
        manifest: list[object] = []
        files: dict[str, object] = {"manifest.json": manifest}
        for index, (tag, (layers, config)) in enumerate(images.items()):
            file, names = f"config-{index}.json", [layer.name for layer in layers]
            manifest.append({"Config": file, "RepoTags": [tag], "Layers": names})
            files[file] = {
                "architecture": run("dpkg", "--print-architecture").stdout.strip(),
                "os": "linux",
                "config": config,
                "rootfs": {"type": "layers", "diff_ids": [digests[layer] for layer in layers]},
                # Buildah cannot build on an image without one entry for each layer.
                "history": [{"created": EPOCH, "created_by": name} for name in names],
            }
        with tarfile.open(archive, "w") as tar:
            for layer in digests:
                tar.add(layer, layer.name)
            for file, content in files.items():
                archive.with_name(file).write_text(json.dumps(content))
                tar.add(archive.with_name(file), file)

    return cached(f"{name}.tar", (images, EPOCH), build)


def _package_layer(application: str, base: Path) -> Path:
    recipe = RECIPES[application]

    def build(layer: Path) -> None:
        root, upper, work = (layer.with_name(name) for name in ("root", "upper", "work"))
        for directory in (root, upper, work):
            directory.mkdir()
        overlay = f"lowerdir={base},upperdir={upper},workdir={work},metacopy=off,redirect_dir=off"
        install_into(root, recipe.packages, recipe.before, recipe.after, overlay)
        # overlayfs records a deleted file as device 0:0, and a layer as a .wh. file.
        for path in list(upper.rglob("*")):
            status = path.lstat()
            if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
                path.unlink()
                path.with_name(f".wh.{path.name}").touch()
        _pack(upper, layer)

    inputs = (base.name, recipe.packages, recipe.before, recipe.after)
    return cached(f"{application}-packages.tar", inputs, build)


def _script_layer(application: str) -> Path:
    scripts = RECIPES[application].scripts

    def build(layer: Path) -> None:
        root = layer.with_name("root")
        for name, text in scripts.items():
            path = root / name.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        _pack(root, layer)

    return cached(f"{application}-scripts.tar", scripts, build)


def _pack(root: Path, layer: Path) -> None:
    run("tar", "-C", root, "--numeric-owner", "--exclude=./dev/*", "-cf", layer, ".", timeout=600)


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()
