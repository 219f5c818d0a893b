"""A Compose project and the random edits to it. Every edit leaves the file valid."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from random import Random

# A service depends only on earlier ones, so there are no cycles.
SERVERS = ("db", "web", "worker", "tools")
# Appends a line to a host file and exits.
TASK = "migrate"
# Publishes no port, so it can have several replicas.
SCALABLE = "worker"
PROFILED, PROFILE = "tools", "debug"
IMAGES = ("box:1", "box:2")
NETWORKS = ("default", "front", "back")
VOLUMES = ("one", "two")
# The choices for each target. The image box:2 also declares /anonymous as a volume.
MOUNTS = {
    "/data": ("./data:/data", "./data:/data:ro", "./new:/data"),
    "/conf": ("./conf:/conf:ro", "./conf/file:/conf/file:ro", "./data/inner:/conf:ro"),
    "/named": ("one:/named", "two:/named", "one:/named:ro"),
    "/anonymous": ("/anonymous",),
}
# The tests read and write `file` in each of these directories of a container.
PLACES = ("/layer", *MOUNTS)
HOST_FILES = ("data/file", "data/inner/file", "conf/file")
PORT_COUNT = 2 * len(SERVERS)


@dataclass
class Service:
    image: str = IMAGES[0]
    restart: str = "no"
    value: str = "first"
    env_file: bool = False
    port: int | None = None
    mounts: dict[str, str] = field(default_factory=dict)
    # The aliases on each network.
    networks: dict[str, list[str]] = field(default_factory=lambda: {"default": []})
    depends_on: set[str] = field(default_factory=set)

    def mounts_read_only(self, host_file: str) -> bool:
        sources = [mount.split(":")[0] for mount in self.mounts.values() if mount.endswith(":ro")]
        return f"./{host_file}".startswith(tuple(sources))


class Project:
    def __init__(self, random: Random, first_port: int) -> None:
        self._random = random
        self._first_port = first_port
        self.services: dict[str, Service] = {}
        for name in random.sample(SERVERS, 3):
            self._add(name)

    def edit(self) -> str:
        """Change, add or remove one service, and describe the edit."""
        name = self._random.choice(SERVERS)
        if name not in self.services:
            self._add(name)
            return f"add {name}: {self.services[name]}"
        if len(self.services) > 2 and self._random.random() < 0.1:
            del self.services[name]
            for service in self.services.values():
                service.depends_on.discard(name)
            return f"remove {name}"
        key = self._change(name)
        return f"set {name}.{key} to {getattr(self.services[name], key)}"

    def document(self) -> dict[str, object]:
        services = {name: _definition(name, service) for name, service in self.services.items()}
        if dependents := [name for name, each in self.services.items() if TASK in each.depends_on]:
            services[TASK] = {
                **_definition(TASK, Service(mounts={"/log": "./log:/log"})),
                "command": ["sh", "-c", "echo ran >>/log/file"],
                # Without an enabled dependent, Docker's `up --wait` races with the task's exit.
                "profiles": [PROFILE] if dependents == [PROFILED] else [],
            }
        return {"services": services, "networks": _declare(NETWORKS), "volumes": _declare(VOLUMES)}

    def _add(self, name: str) -> None:
        restart = self._random.choice(["no", "always", "unless-stopped"])
        self.services[name] = Service(restart=restart)
        for _ in range(6):
            self._change(name)

    def _change(self, name: str) -> str:
        random, service, index = self._random, self.services[name], SERVERS.index(name)
        keys = ["image", "restart", "value", "env_file", "depends_on"]
        keys += ["mounts"] * 5 + ["networks"] * 2 + ["port"] * (name != SCALABLE)
        match key := random.choice(keys):
            case "image":
                service.image = IMAGES[service.image == IMAGES[0]]
            case "restart":
                service.restart = random.choice(["no", "always", "unless-stopped"])
            case "value":
                service.value = f"value-{random.randrange(100)}"
            case "env_file":
                service.env_file = not service.env_file
            case "depends_on":
                earlier = [other for other in SERVERS[:index] if other in self.services]
                service.depends_on ^= {random.choice([TASK, *earlier, *earlier])}
            case "mounts":
                target = random.choice(list(MOUNTS))
                mount = random.choice(MOUNTS[target])
                if service.mounts.pop(target, None) != mount:
                    service.mounts[target] = mount
            case "networks":
                service.networks = {
                    network: random.choice([[], [f"{name}-alias"]])
                    for network in random.sample(NETWORKS, random.randint(1, 2))
                }
            case "port":
                port = self._first_port + 2 * index + random.randrange(2)
                service.port = None if port == service.port else port
        return key


def _declare(names: Iterable[str]) -> dict[str, object]:
    return {name: {} for name in names}


def _definition(name: str, service: Service) -> dict[str, object]:
    definition = {
        "image": service.image,
        "pull_policy": "never",
        "command": ["serve", "${TAG}", name],
        "restart": service.restart != "no" and service.restart,
        "labels": {"client": "${CLIENT:-any}"},
        "environment": {"VALUE": service.value},
        "env_file": service.env_file and ["service.env"],
        "profiles": name == PROFILED and [PROFILE],
        "ports": service.port and [f"{service.port}:80"],
        "volumes": sorted(service.mounts.values()),
        "networks": {
            network: {"aliases": aliases} if aliases else {}
            for network, aliases in sorted(service.networks.items())
        },
        "depends_on": {
            other: {
                "condition": "service_completed_successfully"
                if other == TASK
                else "service_started"
            }
            for other in sorted(service.depends_on)
        },
    }
    return {key: value for key, value in definition.items() if value}
