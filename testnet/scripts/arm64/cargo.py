"""Cross-compiles the agent and the Rust tests, and reads which executables Cargo built."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..common import Failure, run
from ..common.cross import cargo_environment
from ..deb import REPOSITORY

# The package of each part, and the options that select its tests.
TEST_PACKAGES = {"escape": "testnet", "runtime": "runtime"}
TEST_TARGETS = {"escape": ["--test", "escape"], "runtime": ["--tests"]}
# Seconds.
BUILD_TIMEOUT = 3 * 3600


@dataclass(frozen=True)
class Artifact:
    name: str
    executable: Path
    package_dir: Path
    # Otherwise it is a program that tests start, by a path that is compiled into them.
    is_test: bool


def build_starling() -> Path:
    (binary,) = _parse(_cargo("build", "-p", "starling", "--bin", "starling"))
    return binary.executable


def build_tests(parts: Sequence[str]) -> str:
    """Return Cargo's messages."""
    return "".join(
        _cargo("test", "--no-run", "-p", TEST_PACKAGES[part], *TEST_TARGETS[part]) for part in parts
    )


def read_artifacts(messages: str, parts: Sequence[str]) -> list[Artifact]:
    """Return the tests of these parts, and the programs that they start."""
    built, selected = _parse(messages), []
    for part in parts:
        own = [artifact for artifact in built if artifact.package_dir.name == TEST_PACKAGES[part]]
        if not any(artifact.is_test for artifact in own):
            raise Failure(f"Cargo's messages list no {part} tests; build them, or use --only")
        selected += own
    return selected


def _cargo(*args: str) -> str:
    print(f"building for arm64: cargo {' '.join(args)}", flush=True)
    command = ["cargo", *args, "--locked", "--message-format=json-render-diagnostics"]
    env = cargo_environment("arm64")
    return run(*command, env=env, cwd=REPOSITORY, timeout=BUILD_TIMEOUT).stdout


def _parse(messages: str) -> list[Artifact]:
    parsed = (json.loads(line) for line in messages.splitlines() if line.startswith("{"))
    artifacts = {
        Artifact(
            name=message["target"]["name"],
            executable=Path(message["executable"]),
            package_dir=Path(message["manifest_path"]).parent,
            is_test=message["profile"]["test"],
        )
        for message in parsed
        if message.get("executable")
    }
    return sorted(artifacts, key=lambda artifact: artifact.executable)
