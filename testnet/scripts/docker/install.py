"""Installs the client libraries and build tools that the tests use beside the Docker CLI."""

import shutil
from pathlib import Path

from ..common import apt_install, cached, run
from ..common.conda import conda_program
from ..common.debian import INSTALL_TIMEOUT, unpacked
from ..common.images import busybox_layer, write_images
from ..common.recipes import BUSYBOX_CONFIG
from ..common.venv import venv_python
from .steps import curl_layer

PROGRAMS = Path(__file__).with_name("programs")
# The default of the pinned Testcontainers.
RYUK = "testcontainers/ryuk:0.8.1"


def install_testcontainers() -> Path:
    """Return a directory for the `PYTHONPATH` of `venv_python`."""
    python, requirements = venv_python(), PROGRAMS / "requirements.txt"

    def build(target: Path) -> None:
        options = [f"--target={target}", f"--requirement={requirements}"]
        run(python, "-m", "pip", "install", *options, timeout=INSTALL_TIMEOUT)

    return cached("testcontainers", (python, requirements.read_text()), build)


def install_dockerode() -> Path:
    """Return a directory for `NODE_PATH`."""
    if not shutil.which("npm"):
        apt_install("npm")
    files = [PROGRAMS / "package.json", PROGRAMS / "package-lock.json"]

    def build(project: Path) -> None:
        project.mkdir()
        for file in files:
            shutil.copy(file, project)
        run("npm", "ci", "--ignore-scripts", "--no-audit", cwd=project, timeout=INSTALL_TIMEOUT)

    return cached("dockerode", [file.read_text() for file in files], build) / "node_modules"


def install_buildx() -> Path:
    """This build reports the version 0.0.0, so Docker Compose refuses to use it."""
    return conda_program("docker-buildx", "docker-buildx=0.34.1")


def crun_files() -> Path:
    """Installing crun would make it Buildah's runtime for the whole machine."""
    return unpacked("crun", "libyajl2")


def ryuk_image() -> Path:
    """Return the archive of a stand-in for Ryuk, under Ryuk's name."""
    config = {**BUSYBOX_CONFIG, "Cmd": ["sh", "-ec", (PROGRAMS / "ryuk.sh").read_text()]}
    return write_images("ryuk", {RYUK: ([busybox_layer(), curl_layer()], config)})
