"""Containers of the Docker CLI."""

from ..model import Volume
from ..store import ANONYMOUS, NAMED
from ..workload import State, Workload


class Container(Workload):
    VARIANTS = ("named", "named anonymous")

    def define(self) -> None:
        self.scalable = False
        self.volume = f"{self.name}-data"
        self.mounts.append(Volume(NAMED, self.volume))
        if "anonymous" in self.features:
            self.mounts.append(Volume(ANONYMOUS))

    def create(self) -> None:
        flags = [f"--name={self.name}", "--pull=never", "--restart=unless-stopped"]
        flags += [f"--volume={self.volume}:{NAMED}", f"--env=INSTANCE={self.instance}"]
        self.clients.docker("create", *flags, self.load_image(), accept=["already in use"])
        if self.state is State.RUNNING:
            self.start()

    def stop(self) -> None:
        self.clients.docker("stop", self.name)

    def start(self) -> None:
        self.clients.docker("start", self.name)

    def update(self) -> None:
        """A container's image is fixed, so this changes a limit."""
        self.clients.docker("update", f"--pids-limit={100 + self.version}", self.name)
        self.recreate()

    def scale(self) -> None:
        raise NotImplementedError("a container has no replicas")

    def recreate(self) -> None:
        self.clients.docker("restart", self.name)

    def remove(self) -> None:
        self.clients.docker("rm", "--force", "--volumes", self.name)

    def delete(self) -> None:
        self.remove()
        self.clients.docker("volume", "rm", "--force", self.volume)
