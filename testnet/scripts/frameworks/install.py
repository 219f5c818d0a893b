"""Installs pinned, unmodified client libraries."""

import shutil
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from ..common import apt_install, cached, expect, run
from ..common.conda import conda_program

# Tasks run as other users, who may be unable to reach the interpreter of this script.
PYTHON = "/usr/bin/python3"
PROGRAMS = Path(__file__).with_name("clients")
NPM_FILES = [PROGRAMS / "package.json", PROGRAMS / "package-lock.json"]
# mesos-framework needs one event in each read, and Node.js 26 joins chunks that arrive together.
NODE = "nodejs=24.16.0"
INSTALL_TIMEOUT = 600

GO_SOURCE = PROGRAMS / "mesos_go"
GO_PACKAGES = ["golang-go", "golang-github-mesos-mesos-go-dev"]
# Debian installs Go libraries in a GOPATH tree. A static program runs in any image.
GO_ENV = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "CGO_ENABLED": "0"}

BUILD_TOOLS = ["cython==0.29.37", "setuptools==66.1.1", "wheel==0.48.0"]
HTTP_PARSER = "http-parser==0.9.0"
PYTHON_PACKAGES = [
    "addict==2.4.0",
    "certifi==2026.10.19.post1",
    "charset-normalizer==3.5.3",
    "idna==3.22",
    "kazoo==2.11.0",
    "marathon==0.13.0",
    "pymesos==0.3.15",
    "requests==2.34.2",
    "requests-toolbelt==1.0.0",
    "six==1.17.0",
    "urllib3==2.8.1",
]


@dataclass(frozen=True)
class Clients:
    python_path: Path
    node: Path
    node_path: Path
    programs: Path

    def copy_for_tasks(self, directory: Path) -> "Clients":
        """Copy what executors need to a directory that all users can read."""
        python_path, programs = directory / "python", directory / "programs"
        if not programs.exists():
            shutil.copytree(self.python_path, python_path)
            shutil.copytree(self.programs, programs)
            run("chmod", "-R", "a+rX", python_path, programs)
        return Clients(python_path, self.node, self.node_path, programs)


@cache
def install_clients() -> Clients:
    apt_install("gcc", "python3-dev", "python3-venv")
    if not shutil.which("npm"):
        apt_install("npm")
    pins = (BUILD_TOOLS, HTTP_PARSER, PYTHON_PACKAGES, run(PYTHON, "--version").stdout)
    python_path = cached("mesos-python", pins, _install_python)
    node_path = cached("mesos-npm", [file.read_text() for file in NPM_FILES], _install_npm)
    return Clients(python_path, conda_program("node", NODE), node_path, PROGRAMS)


@cache
def install_go_client() -> Path:
    """Return the program that is built from `GO_SOURCE`."""
    apt_install(*GO_PACKAGES)
    sources = [file.read_text() for file in sorted(GO_SOURCE.glob("*.go"))]
    inputs = (sources, GO_ENV, run("dpkg-query", "-W", *GO_PACKAGES).stdout)
    return cached("mesos-go", inputs, lambda target: _go("build", "-o", str(target)))


def lint_go_client() -> None:
    apt_install(*GO_PACKAGES)
    expect("files that need gofmt", run("gofmt", "-l", GO_SOURCE).stdout, "")
    _go("vet")


def _go(*arguments: str) -> None:
    run("go", *arguments, env=GO_ENV, cwd=GO_SOURCE, timeout=INSTALL_TIMEOUT)


def _install_python(target: Path) -> None:
    venv, source = target.with_name("venv"), target.with_name("source")
    run(PYTHON, "-m", "venv", venv)
    pip = venv / "bin/pip"
    options = ["--no-deps", "--no-build-isolation"]
    run(pip, "install", *BUILD_TOOLS, timeout=INSTALL_TIMEOUT)
    run(pip, "download", *options, "--no-binary=:all:", "-d", source, HTTP_PARSER)
    run("tar", "-xf", next(source.glob("*.tar.gz")), "--strip-components=1", cwd=source)
    # The generated C file in the release does not compile for Python 3.11.
    run(venv / "bin/cython", "--force", "http_parser/parser.pyx", cwd=source)
    packages = [str(source), *PYTHON_PACKAGES]
    run(pip, "install", *options, "--target", target, *packages, timeout=INSTALL_TIMEOUT)


def _install_npm(target: Path) -> None:
    project = target.parent
    for file in NPM_FILES:
        shutil.copy(file, project)
    run("npm", "ci", "--ignore-scripts", "--no-audit", cwd=project, timeout=INSTALL_TIMEOUT)
    (project / "node_modules").rename(target)
