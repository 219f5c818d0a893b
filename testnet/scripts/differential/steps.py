"""Generates steps: some file edits, then one Compose command."""

import json
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from random import Random

from .project import HOST_FILES, IMAGES, PLACES, PROFILE, SCALABLE, Project

WEIGHTS = {
    "up": 26,
    "exec": 18,
    "run": 6,
    "cp": 6,
    "down": 6,
    "stop": 7,
    "start": 6,
    "restart": 5,
    "kill": 4,
    "rm": 4,
    "ps": 4,
    "bad": 6,
}
BAD_COMMANDS = (
    "up -d absent",
    "up -d --no-such-flag",
    "up -d --scale absent=2",
    f"up -d --scale {SCALABLE}=many",
    "up -d --force-recreate --no-recreate",
    "stop absent",
    "start absent",
    "restart absent",
    "kill absent",
    "down absent",
    "exec -T absent true",
    "exec -T --index 9 web true",
    "run --rm -T absent true",
    "cp absent:/version copied",
    "cp web:/absent copied",
    "cp absent web:/layer/file",
)
# Each is merged into a new service of an override file.
BAD_SETTINGS: tuple[dict[str, object], ...] = (
    {"depends_on": ["absent"]},
    {"depends_on": ["bad"]},
    {"networks": ["absent"]},
    {"volumes": ["absent:/named"]},
    {"ports": ["99999:80"]},
    {"env_file": ["absent.env"]},
    {"environment": ["VALUE=${ABSENT:?}"]},
    {"no_such_key": 1},
)


class Client(StrEnum):
    NATIVE = "starling compose"
    DOCKER = "docker-compose"


@dataclass
class Step:
    client: Client
    edits: list[str] = field(default_factory=list)
    # Written before the command runs.
    files: dict[str, str] = field(default_factory=dict)
    options: list[str] = field(default_factory=list)
    verb: str = ""
    arguments: list[str] = field(default_factory=list)

    @property
    def argv(self) -> list[str]:
        return [*self.options, self.verb, *self.arguments]

    def __str__(self) -> str:
        command = f"{self.client} {shlex.join(self.argv)}"
        return "\n".join([*(f"# {edit}" for edit in self.edits), command])


class Generator:
    def __init__(self, seed: str, clients: Sequence[Client], first_port: int) -> None:
        self._random = Random(seed)
        self._clients = clients
        self._count = 0
        self.project = Project(self._random, first_port)

    def next(self, running: Sequence[str]) -> Step:
        """Return the next step. `running` names the services that run under dockerd."""
        random = self._random
        self._count += 1
        step = Step(random.choice(self._clients))
        step.verb = random.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
        if not running and random.random() < 0.6:
            step.verb = "up"
        self._edit(step)
        step.options = self._maybe(0.3, "--profile", PROFILE)
        if step.verb == "bad":
            self._spoil(step)
        else:
            step.arguments = self._arguments(step, running)
        return step

    def _edit(self, step: Step) -> None:
        random = self._random
        if self._count == 1:
            step.edits = [f"add {name}: {each}" for name, each in self.project.services.items()]
        elif random.random() < (0.7 if step.verb == "up" else 0.1):
            step.edits = [self.project.edit() for _ in range(random.randint(1, 3))]
        step.files["compose.yaml"] = json.dumps(self.project.document())
        if random.random() < 0.2:
            name = random.choice([*HOST_FILES, "service.env"])
            step.files[name] = f"EDITED={self._count}\n"
            step.edits.append(f"write EDITED={self._count} to {name}")

    def _spoil(self, step: Step) -> None:
        if self._random.random() < 0.6:
            step.verb, *step.arguments = self._random.choice(BAD_COMMANDS).split()
            return
        service = {"image": IMAGES[0], **self._random.choice(BAD_SETTINGS)}
        text = json.dumps({"services": {"bad": service}})
        step.files["bad.yaml"] = text[:-1] if self._random.random() < 0.1 else text
        step.edits.append(f"write {step.files['bad.yaml']} to bad.yaml")
        step.options += ["-f", "compose.yaml", "-f", "bad.yaml"]
        step.verb, step.arguments = "up", ["-d"]

    def _arguments(self, step: Step, running: Sequence[str]) -> list[str]:
        random, maybe, services = self._random, self._maybe, self.project.services
        some = maybe(0.6, *random.sample(list(services), random.choice([1, 1, 2])))
        target = random.choice([*services, *[name for name in running if name in services] * 8])
        file = f"{random.choice([*PLACES, '/layer', *list(services[target].mounts) * 4])}/file"
        write = f"echo step-{self._count} >{file} || exit 9; exit {random.choice([0, 0, 3])}"
        shell = [*maybe(0.2, "-e", "VALUE=given"), *maybe(0.1, "-u", "1000"), target, "sh", "-c"]
        shell.append(f"echo $VALUE $(cat {file}); {write}")
        match step.verb:
            case "up":
                some = maybe(0.5, *some)
                scalable = SCALABLE in (some or services)
                return [
                    random.choice(["-d", "-d", "-d", "--wait"]),
                    *maybe(0.25, random.choice(["--force-recreate", "--no-recreate"])),
                    *maybe(0.25, "--remove-orphans"),
                    *maybe(0.3 * bool(some), "--no-deps"),
                    *maybe(0.2 * scalable, "--scale", f"{SCALABLE}={random.choice([0, 2, 2, 3])}"),
                    *maybe(0.1, "-t", "5"),
                    *some,
                ]
            case "exec":
                return ["-T", *shell]
            case "run":
                return ["--rm", "-T", *maybe(0.4, "--no-deps"), *shell]
            case "cp":
                step.files["upload"] = f"upload-{self._count}\n"
                remote = f"{target}:{file}"
                return random.choice([["upload", remote], [remote, "copied"]])
            case "down":
                return [*maybe(0.35, "-v"), *maybe(0.3, "--remove-orphans"), *maybe(0.5, *some)]
            case "stop" | "restart":
                return [*maybe(0.3, "-t", "5"), *some]
            case "rm":
                return ["-f", *maybe(0.5, "-s"), *maybe(0.3, "-v"), *some]
            case "ps":
                return ["--services", "--status", random.choice(["running", "exited"])]
            case _:
                return some

    def _maybe(self, probability: float, *words: str) -> list[str]:
        return list(words) if self._random.random() < probability else []
