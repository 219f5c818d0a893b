"""The interface between the operations and the front ends."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from enum import Enum, auto
from pathlib import Path
from typing import ClassVar

from .clients import Clients
from .model import Violation, Volume
from .store import ANONYMOUS, RECORDS, Image, Replica, store_image


class State(Enum):
    RUNNING = auto()
    STOPPED = auto()
    # The service is removed, but its named volumes are not.
    REMOVED = auto()


class Workload(ABC):
    """One service as its user wants it, and the commands of its front end.

    An operation changes the fields and then calls a command method. That method may run in another
    thread and is repeated if it fails, so it must be idempotent and must not change the model.
    """

    # Each variant is a list of words that `define` interprets.
    VARIANTS: ClassVar[Sequence[str]]

    def __init__(self, number: int, variant: str, clients: Clients, scratch: Path) -> None:
        self.number = number
        self.name = f"w{number:02}"
        self.features = variant.split()
        self.clients = clients
        self.directory = scratch / self.name
        self.directory.mkdir()
        self.state = State.REMOVED
        self.replicas = 2 if "replicated" in self.features else 1
        self.scalable = True
        self.version = 0
        self.rollback_version: int | None = None
        self.creations = 0
        # The volumes that the replicas mount, and those that only one-off commands do.
        self.mounts: list[Volume] = []
        self.other_volumes: list[Volume] = []
        # The secrets and shipped files that the replicas mount.
        self.files: list[str] = []
        self.images: set[Image] = set()
        self.define()

    @property
    def volumes(self) -> list[Volume]:
        return self.mounts + self.other_volumes

    @property
    def instance(self) -> str:
        """Distinguishes the replicas from removed ones that still run behind a partition."""
        return f"{self.name}-{self.creations}"

    @property
    def file_content(self) -> str:
        return f"{self.name} version-{self.version}"

    def load_image(self) -> str:
        """Load the image of the current version, and return its name."""
        image = store_image(self.number * 5 + self.version, "anonymous" in self.features)
        self.images.add(image)
        self.clients.starling("image", "load", "-i", image.archive)
        return image.name

    def check(self, replica: Replica) -> None:
        for volume in self.mounts:
            if (found := replica.read(f"{volume.path}/{RECORDS}")) is not None:
                volume.check(str(replica), found, replica.index)
        for file in self.files:
            if (found := replica.read(file)) is not None and self.name not in found:
                raise Violation(f"{replica} runs without its {file}; it has {sorted(found)}")

    def record_use(self) -> None:
        """Apply to the model that the cluster has accepted the service."""
        for volume in self.mounts:
            volume.unused = False

    def record_removal(self) -> None:
        """Apply to the model what the user agrees to with `remove`."""
        for volume in self.volumes:
            volume.unused = True
            if volume.path == ANONYMOUS:
                volume.delete()

    def record_deletion(self) -> None:
        """Apply to the model what the user agrees to with `delete`."""
        for volume in self.volumes:
            volume.unused = True
            volume.delete()

    def upload_again(self) -> None:
        """Supply what a node's backup omits, after a disk was lost."""
        self.load_images()

    def load_images(self) -> None:
        for image in list(self.images):
            self.clients.starling("image", "load", "-i", image.archive)

    @abstractmethod
    def define(self) -> None:
        """Declare the volumes and files of this variant."""

    @abstractmethod
    def create(self) -> None:
        """Create the service. Volumes remain from an earlier one, unless they were deleted."""

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def update(self) -> None:
        """Switch to the image, secret and shipped file of `version`."""

    @abstractmethod
    def scale(self) -> None: ...

    @abstractmethod
    def recreate(self) -> None:
        """Replace the replicas without changing them."""

    @abstractmethod
    def remove(self) -> None:
        """Remove the service and keep its named volumes."""

    @abstractmethod
    def delete(self) -> None:
        """Remove the service and delete its volumes."""
