"""Services of the native CLI."""

from collections.abc import Sequence

from ..model import Volume
from ..store import ANONYMOUS, NAMED, SECRET
from ..workload import Workload


class Service(Workload):
    # `declared` uses `volume create`. With `reader`, a global service mounts the volume first.
    VARIANTS = (
        "declared replicated",
        "declared anonymous",
        "implicit",
        "implicit anonymous replicated",
        "implicit reader",
    )

    def define(self) -> None:
        self.volume = f"{self.name}-data"
        self.reader = f"{self.name}-reader"
        self.mounts.append(Volume(NAMED, self.volume, shared="declared" in self.features))
        if "anonymous" in self.features:
            self.mounts.append(Volume(ANONYMOUS, shared=False))
        self.files.append(SECRET)

    def create(self) -> None:
        image = self.load_image()
        run = ["run", "-d", "--pull=never"]
        mount = f"--volume={self.volume}:{NAMED}"
        if "declared" in self.features:
            self._cli("volume", "create", self.volume, accept=["name_taken"])
        if "reader" in self.features:
            reader = [f"--name={self.reader}", "--global", f"{mount}:ro"]
            self._cli(*run, *reader, image, accept=["name_taken"])
        flags = [f"--name={self.name}", f"--replicas={self.replicas}", "--update-monitor=100ms"]
        flags += [mount, f"--env=INSTANCE={self.instance}", self._create_secret()]
        self._cli(*run, *flags, image, accept=["name_taken"])

    def stop(self) -> None:
        self._cli("stop", self.name)

    def start(self) -> None:
        self._cli("start", self.name)

    def update(self) -> None:
        old = f"--secret-rm={self.name}-key{self.version - 1}"
        image = f"--image={self.load_image()}"
        flags = ["--pull=never", image, old, self._create_secret()]
        self._cli("update", "-d", self.name, *flags, accept=["does not use secret"])

    def wait_for_rollout(self) -> None:
        self._cli("rollout", "status", self.name)

    def roll_back(self) -> None:
        self._cli("rollout", "undo", "-d", self.name)

    def rotate_secret(self) -> None:
        value = f"{self.file_content} rotated"
        self._cli("secret", "update", f"{self.name}-key{self.version}", "-", stdin=value)

    def scale(self) -> None:
        self._cli("scale", f"{self.name}={self.replicas}")

    def recreate(self) -> None:
        self._cli("restart", "-d", self.name)

    def remove(self) -> None:
        self._cli("rm", "--volumes", self.name, accept=["no_such_job"])
        if "reader" in self.features:
            self._cli("rm", "--volumes", self.reader, accept=["no_such_job"])

    def delete(self) -> None:
        self.remove()
        self._cli("volume", "rm", "--all-nodes", self.volume, accept=["no_such_volume"])

    def _create_secret(self) -> str:
        """Create the secret of the current version, and return the flag that mounts it."""
        name = f"{self.name}-key{self.version}"
        self._cli("secret", "create", name, "-", stdin=self.file_content, accept=["name_taken"])
        return f"--secret={name},target={SECRET}"

    def _cli(self, *args: str, stdin: str = "", accept: Sequence[str] = ()) -> None:
        self.clients.starling("--json", *args, stdin=stdin, accept=accept)
