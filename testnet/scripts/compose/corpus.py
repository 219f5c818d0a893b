"""Compares `starling compose config` with Docker Compose's for a directory of projects.

It also counts the projects that `starling` translates to jobs. No container is started.
"""

import json
from collections.abc import Iterator
from pathlib import Path

from ..common import Agent, Failure, Report, expect, run
from ..common.command import Result

FILE_NAMES = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"]
# Projects read variables, so both programs get the same small environment.
CLEAN = ["env", "-i", "HOME=/home/user"]
CONFIG = ["--profile", "*", "config", "--format", "json"]
ABSENT = "<absent>"


def find_projects(directory: Path) -> list[Path]:
    projects = sorted({file.parent for name in FILE_NAMES for file in directory.rglob(name)})
    if not projects:
        raise Failure(f"there is no Compose file under {directory}")
    return projects


def compare_corpus(directory: Path, docker_compose: Path, agent: Agent, report: Report) -> None:
    projects = find_projects(directory)
    translated = 0
    for project in projects:
        name = str(project.relative_to(directory))
        theirs = run(*CLEAN, docker_compose, *CONFIG, cwd=project, check=False)
        ours = run(*CLEAN, agent.binary, "compose", *CONFIG, cwd=project, check=False)
        plan = _plan(agent, project)
        translated += plan.returncode == 0
        with report.test(name):
            if theirs.returncode != 0:
                expect(f"rejected, as in {theirs.stderr.strip()!r}", plan.returncode != 0, True)
            elif ours.returncode != 0:
                raise Failure(ours.stderr.strip())
            elif lines := list(differences("", json.loads(theirs.stdout), json.loads(ours.stdout))):
                raise Failure("\n  ".join(["the configs differ", *lines]))
        if plan.returncode != 0:
            print(f"     not translated: {' '.join(plan.stderr.split())}")
    print(f"{translated} of {len(projects)} projects translate to jobs")


def _plan(agent: Agent, project: Path) -> Result:
    """Unlike `starling plan FILE`, this also reads the override file and enables all profiles."""
    command = ["--socket", str(agent.socket), "compose", "--profile", "*", "up", "--dry-run"]
    return run(*CLEAN, agent.binary, *command, cwd=project, check=False)


def differences(path: str, theirs: object, ours: object) -> Iterator[str]:
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in sorted(theirs.keys() | ours.keys()):
            yield from differences(f"{path}.{key}", theirs.get(key, ABSENT), ours.get(key, ABSENT))
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for index, pair in enumerate(zip(theirs, ours, strict=True)):
            yield from differences(f"{path}[{index}]", *pair)
    elif theirs != ours or isinstance(theirs, bool) != isinstance(ours, bool):
        yield f"{path}: Docker Compose has {json.dumps(theirs)}, Starling {json.dumps(ours)}"
