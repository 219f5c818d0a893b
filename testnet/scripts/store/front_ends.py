"""The commands of each front end. One that lacks a command uses the native one."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace

from ..cluster import Cluster
from ..common.hosts import Host
from .steps import V1, Release, app, deployment, marathon
from .views import APP_VIEWS, DEPLOYMENT_VIEWS, SERVICE_VIEWS, TASK_VIEWS

# Settings that most owners cannot express.
OPEN_FILES = 777
PRIORITY = 40
MONITOR = "100ms"
SHORT_MONITOR = f"--update-monitor={MONITOR}"


@dataclass
class Workload:
    name: str
    owner: type["FrontEnd"]
    editor: type["Cli"] | type["Swarm"]
    release: Release = V1
    replicas: int = 1


class FrontEnd:
    # The views that show a workload of this front end.
    views: Sequence[str] = SERVICE_VIEWS

    def __init__(self, cluster: Cluster, host: Host, workload: Workload) -> None:
        self.cluster = cluster
        self.host = host
        self.workload = workload
        self.name = workload.name
        self.docker = cluster.docker(host).cli
        self.kubectl = cluster.kubectl(host)

    def create(self) -> None:
        raise NotImplementedError

    def scale(self, replicas: int) -> None:
        self.host.cli("scale", f"{self.name}={replicas}")
        self.workload.replicas = replicas

    def rewrite(self, replicas: int) -> None:
        """Make the owner write the job again, without asking for another release."""
        self.scale(replicas)

    def update(self, release: Release) -> Release:
        """Change what this front end can change, and return the result."""
        flags = ["--ack=local", f"--image={release.image}", f"--env=MODE={release.mode}"]
        flags += [f"--ulimit=nofile={OPEN_FILES}", f"--priority={PRIORITY}", SHORT_MONITOR]
        self.host.cli("update", "-d", *flags, self.name, "--", *release.command(self.name))
        return release


class Cli(FrontEnd):
    def create(self) -> None:
        flags = ["-d", "--replicas=1", SHORT_MONITOR]
        self.host.cli("run", *flags, *V1.run_args(self.name))

    def roll_back(self) -> None:
        self.host.cli("rollout", "undo", "-d", self.name)

    def stop(self) -> None:
        self.host.cli("stop", self.name)
        self.workload.replicas = 0

    def remove(self) -> None:
        self.host.cli("rm", self.name)


class Swarm(FrontEnd):
    def create(self) -> None:
        self.docker("service", "create", "-d", SHORT_MONITOR, *V1.run_args(self.name))

    def scale(self, replicas: int) -> None:
        self.docker("service", "scale", "-d", f"{self.name}={replicas}")
        self.workload.replicas = replicas

    def update(self, release: Release) -> Release:
        self.docker("service", "update", "-d", f"--image={release.image}", self.name)
        return replace(self.workload.release, image=release.image)

    def roll_back(self) -> None:
        self.docker("service", "rollback", "-d", self.name)

    def stop(self) -> None:
        self.scale(0)

    def remove(self) -> None:
        self.docker("service", "rm", self.name)


class Compose(FrontEnd):
    """The workload's name is PROJECT-SERVICE. It scales natively, since `up` applies the file."""

    def project(self) -> list[str]:
        project, name, *_ = self.name.split("-")
        service = {
            "image": V1.image,
            "command": V1.command(self.name),
            "environment": {"MODE": V1.mode},
            "restart": "always",
            "deploy": {"update_config": {"monitor": MONITOR}},
        }
        files = {"compose.yaml": json.dumps({"services": {name: service}})}
        return ["compose", "-f", f"{self.cluster.write(project, files)}/compose.yaml"]

    def create(self) -> None:
        self.host.cli(*self.project(), "up", "-d")


class Container(FrontEnd):
    views = TASK_VIEWS

    def create(self) -> None:
        self.docker("run", "-d", "--restart=always", *V1.run_args(self.name))

    def rewrite(self, replicas: int) -> None:
        self.docker("restart", self.name)


class DockerCompose(Container, Compose):
    def create(self) -> None:
        self.docker(*self.project(), "up", "-d")


class Kubernetes(FrontEnd):
    views = DEPLOYMENT_VIEWS

    def create(self) -> None:
        self.kubectl("create", "-f", "-", stdin=json.dumps(deployment(self.name)))

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", f"deployment/{self.name}", f"--replicas={replicas}")
        self.workload.replicas = replicas

    def update(self, release: Release) -> Release:
        self.kubectl("set", "image", f"deployment/{self.name}", f"main={release.image}")
        return replace(self.workload.release, image=release.image)


class Marathon(FrontEnd):
    views = APP_VIEWS

    def create(self) -> None:
        marathon(self.host, "POST", "apps", app(self.name, V1)).expect("creating the app", 201)

    def scale(self, replicas: int) -> None:
        self._put({"instances": replicas})
        self.workload.replicas = replicas

    def update(self, release: Release) -> Release:
        self._put(app(self.name, release))
        return release

    def _put(self, body: object) -> None:
        marathon(self.host, "PUT", f"apps/{self.name}?force=true", body).expect("the change", 200)


def table() -> list[Workload]:
    """Return a workload for each owner and each other front end that can change it."""
    return [
        Workload("native-swarm", Cli, Swarm),
        Workload("compose1-cli", Compose, Cli),
        Workload("compose2-swarm", Compose, Swarm),
        Workload("dockercompose-cli-1", DockerCompose, Cli),
        Workload("container-cli", Container, Cli),
        Workload("service-cli", Swarm, Cli),
        Workload("deployment-cli", Kubernetes, Cli),
        Workload("deployment-swarm", Kubernetes, Swarm),
        Workload("app-cli", Marathon, Cli),
        Workload("app-swarm", Marathon, Swarm),
    ]
