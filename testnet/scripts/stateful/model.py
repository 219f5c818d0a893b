"""What the user wrote and has not deleted. The model knows nothing of nodes, jobs or copies."""

from dataclasses import dataclass, field
from pathlib import Path


class Violation(Exception):
    """The cluster contradicts the model. Unlike a `Failure`, this is never retried."""


@dataclass
class Volume:
    """The data at one mount point of a workload."""

    path: str
    # The name in `starling volume` commands, if the user chose it.
    name: str | None = None
    # Whether each replica must also see the records of the others.
    shared: bool = True
    # Each acknowledged record, and the replica that wrote it.
    records: dict[str, int] = field(default_factory=dict)
    # Whether the user removed all that refers to the volume. A prune then deletes it explicitly.
    unused: bool = False
    # Whether it may be in its project's replicated volume. No loss of one disk then affects it.
    mirrored: bool = False
    backup: Path | None = None
    backed_up: dict[str, int] = field(default_factory=dict)

    def check(self, reader: str, found: set[str], replica: int = 0) -> None:
        expected = {name for name, by in self.records.items() if self.shared or by == replica}
        if absent := expected - found:
            raise Violation(f"{reader} lacks {sorted(absent)}; {self.path} has {sorted(found)}")

    def delete(self) -> None:
        self.records = {}
        self.backup = None

    def give_up(self, records: set[str]) -> None:
        self.records = {name: by for name, by in self.records.items() if name not in records}

    def restore(self) -> None:
        self.records = dict(self.backed_up)
