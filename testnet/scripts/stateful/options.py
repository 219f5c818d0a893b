"""The size and scope of a run. CI has the defaults and `--without backups checkpoints mistakes`."""

from collections.abc import Sequence
from dataclasses import dataclass

from .front_ends import FRONT_ENDS

ROUND_STEPS = 125


@dataclass(frozen=True)
class Options:
    steps: int = 85
    # The short run draws every kind of fault, edits and both conversions.
    # Choose again after changing the operations.
    seed: int = 637
    first_round: int = 1
    # Operations, their groups, front ends and words of their variants.
    without: Sequence[str] = ()
    # Only a failing run waits this long, so it can be generous for a loaded machine.
    timeout: float = 180
    keep_going: bool = False
    verbose: bool = False

    def variants(self) -> dict[str, list[str]]:
        """Return the variants of each front end that the run may create."""
        allowed: dict[str, list[str]] = {}
        for name, front_end in FRONT_ENDS.items():
            for variant in front_end.VARIANTS:
                if {name, *variant.split()}.isdisjoint(self.without):
                    allowed.setdefault(name, []).append(variant)
        return allowed
