"""Runs docker-py's integration tests against dockerd and against one Starling node.

The tests pull from Docker Hub by name. Both engines get a local mirror that serves busybox under
those names, and neither can reach another network.
"""

import json
import shutil
import tomllib
import xml.etree.ElementTree as ElementTree
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..common import Agent, Failure, apt_install, cached, expect, run
from ..common.docker import DOCKER_PACKAGES, Docker
from ..common.hosts import CAPACITY
from ..common.images import busybox_layer, write_archive
from ..common.recipes import BUSYBOX_CONFIG
from .registry import REGISTRY_PACKAGES, running_registry

# The last release whose source distribution includes the tests.
DOCKER_PY = "docker==7.0.0"
REQUIREMENTS = [
    "paramiko==5.1.0",
    "pytest==7.4.2",
    "pytest-timeout==2.1.0",
    "requests==2.31.0",
    "urllib3==2.8.1",
    "websocket-client==1.9.2",
]
# The version with which required.txt was made.
API_VERSION = "1.41"
MIRROR = "127.0.0.1:5000"
# What the tests expect of Alpine beyond busybox.
ALPINE_SETUP = "mkdir -p mnt var/opt; echo postgres:x:70:70::/:/bin/sh >>etc/passwd"
LISTS = Path(__file__).with_name("sdk_lists")
TEST_TIMEOUT = 60
# These need hosts that the mirror cannot replace, or no engine at all.
EXCLUDED = [
    "api_build_test.py::BuildTest::test_build_streaming",
    "api_client_test.py::ConnectionTimeoutTest",
    "api_plugin_test.py",
    "credentials",
    "models_containers_test.py::ContainerCollectionTest::test_run_with_image_that_does_not_exist",
    "models_images_test.py::ImageCollectionTest::test_pull_with_sha",
]


@dataclass(frozen=True)
class Suite:
    directory: Path
    # Archives by `REPOSITORY:TAG` on Docker Hub.
    images: dict[str, Path]

    def run(self, socket: Path, home: Path, selection: Sequence[str] = ()) -> dict[str, str]:
        """Return the result of each test: an empty string if it passed, or else the reason."""
        temporary, results = home / "tmp", home / "results.xml"
        temporary.mkdir(parents=True)
        # Without this file docker-py stores contexts in the working directory.
        (home / ".docker").mkdir()
        (home / ".docker/config.json").write_text("{}")
        env = {
            "DOCKER_HOST": f"unix://{socket}",
            "DOCKER_TEST_API_VERSION": API_VERSION,
            "HOME": str(home),
            "KUBECONFIG": str(home / "no-kubeconfig"),
            "PYTHONPATH": str(self.directory / "packages"),
            "TMPDIR": str(temporary),
        }
        options = [f"--junitxml={results}", f"--timeout={TEST_TIMEOUT}", "-pno:cacheprovider"]
        options += [f"--deselect=tests/integration/{name}" for name in EXCLUDED]
        pytest = ["/usr/bin/python3", "-B", "-m", "pytest", *options, *selection]
        source = self.directory / "source"
        result = run(*pytest, "tests/integration", env=env, cwd=source, check=False, timeout=7200)
        if result.returncode not in (0, 1):
            raise Failure(f"pytest failed:\n{result.stdout[-3000:]}{result.stderr}")
        return _parse(results)


def _parse(results: Path) -> dict[str, str]:
    reasons: dict[str, str] = {}
    for case in ElementTree.parse(results).iter("testcase"):
        name = f"{case.get('classname')}.{case.get('name')}".removeprefix("tests.integration.")
        problems = [it for it in case if it.tag in ("error", "failure", "skipped")]
        reason = f"{problems[0].tag}: {problems[0].get('message')}" if problems else ""
        # A test appears twice if its cleanup fails too.
        reasons[name] = reasons.get(name) or reason
    return reasons


def install_suite() -> Suite:
    apt_install(*DOCKER_PACKAGES, *REGISTRY_PACKAGES, "buildah", "python3-venv")

    def build(directory: Path) -> None:
        venv, source = directory.with_name("venv"), directory / "source"
        source.mkdir(parents=True)
        run("/usr/bin/python3", "-m", "venv", venv)
        pip = venv / "bin/pip"
        run(pip, "install", "--target", directory / "packages", *REQUIREMENTS, timeout=600)
        run(pip, "download", "--no-deps", "--no-binary=docker", DOCKER_PY, cwd=directory.parent)
        sdist = next(directory.parent.glob("*.tar.gz"))
        run("tar", "-xf", sdist, "--strip-components=1", cwd=source)

    def image(name: str, command: str) -> Path:
        layer = busybox_layer(f"{ALPINE_SETUP}; echo {name} >etc/image")
        return write_archive(name, [layer], {**BUSYBOX_CONFIG, "Cmd": [command]})

    images = {
        "alpine:3.10": image("alpine-3.10", "/bin/sh"),
        "alpine:latest": image("alpine", "/bin/sh"),
        "busybox:latest": image("hub-busybox", "sh"),
        "hello-world:latest": image("hello-world", "true"),
    }
    return Suite(cached("docker-py", (DOCKER_PY, REQUIREMENTS), build), images)


def against_dockerd(suite: Suite, scratch: Path) -> dict[str, str]:
    settings = {"registry-mirrors": [f"http://{MIRROR}"]}
    with Docker(scratch / "dockerd", settings=settings) as docker:
        for name in ("alpine:3.10", "alpine", "busybox"):
            docker.cli("pull", name)
        return suite.run(docker.socket, scratch / "dockerd-client")


def against_starling(
    suite: Suite, binary: Path, scratch: Path, selection: Sequence[str] = ()
) -> dict[str, str]:
    socket = scratch / "docker.sock"
    flags = [*CAPACITY, "--no-service", "--trust-jobs", f"--docker-socket={socket}"]
    # Tasks run the binary as other users, who may be unable to reach the original.
    installed = Path(shutil.copy(binary, scratch / "starling"))
    with Agent(installed, scratch / "node", flags=flags) as agent:
        registries = {"mirrors": {"docker.io": [MIRROR]}, "plain": [MIRROR]}
        (agent.data / "registries.json").write_text(json.dumps(registries))
        for name in ("alpine:3.10", "alpine", "busybox"):
            agent.cli("pull", name)
        return suite.run(socket, scratch / "starling-client", selection)


def run_both(suite: Suite, binary: Path, scratch: Path) -> tuple[dict[str, str], dict[str, str]]:
    """Return the results of Starling and of dockerd."""
    with running_registry(scratch, MIRROR) as registry:
        for name, archive in suite.images.items():
            registry.publish(archive, *f"library/{name}".split(":"))
        # Starling goes first, because dockerd leaves its firewall rules behind.
        starling = against_starling(suite, binary, scratch)
        return starling, against_dockerd(suite, scratch)


def score(starling: dict[str, str], dockerd: dict[str, str]) -> list[str]:
    """Print the differences and the score, and return the required tests that did not pass."""
    uncounted = tomllib.loads((LISTS / "uncounted.toml").read_text())
    no_effect, no_engine = set(uncounted["no_effect"]), set(uncounted["no_engine"])
    lines = (LISTS / "required.txt").read_text().splitlines()
    required = {line for line in lines if not line.startswith("#")}
    expect("uncounted tests that do not exist", (no_effect | no_engine) - set(dockerd), set())
    expect("uncounted tests that are required", (no_effect | no_engine) & required, set())

    expected = {name for name, reason in dockerd.items() if not reason} - no_engine
    passed = {name for name, reason in starling.items() if not reason}
    counted = (expected & passed) - no_effect
    for name in sorted((expected | required) - passed):
        print(f"     {name}: {starling.get(name, 'did not run').splitlines()[0][:200]}")
    for name in sorted(counted - required):
        print(f"     {name}: passes now; add it to required.txt or uncounted.toml")
    print(
        f"dockerd passes {len(expected)} of {len(dockerd) - len(no_engine)}, "
        f"and Starling {len(counted)} of those ({len(counted) / max(len(expected), 1):.1%}); "
        f"{len(expected & passed & no_effect)} more pass without effect"
    )
    return sorted(required - passed)
