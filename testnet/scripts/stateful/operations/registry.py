"""How an operation is declared, and how it selects its arguments."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import TypeVar

from ..world import World

T = TypeVar("T")

# The group of the operations that use restic.
BACKUPS = "backups"
# The group of the commands that are typed on the wrong node or in the wrong directory.
MISTAKES = "mistakes"
# The group of the operations that return to a checkpoint.
CHECKPOINTS = "checkpoints"


class NotApplicable(Exception):
    """The operation has nothing to act on and has changed nothing. It does not count as a step."""


def only_if(condition: object) -> None:
    if not condition:
        raise NotApplicable


class Choices:
    """Selects arguments by numbers that Hypothesis drew before the step.

    Placement and timing differ between runs. Since no draw depends on them, a seed always yields
    the same sequence of operations to try.
    """

    def __init__(self, numbers: Sequence[int]) -> None:
        self._numbers = cycle(numbers)

    def __call__(self, candidates: Sequence[T]) -> T:
        only_if(candidates)
        return candidates[next(self._numbers) % len(candidates)]


# Returns whether it took effect, rather than being refused or left unfinished.
Action = Callable[[World, Choices], bool]


@dataclass(frozen=True)
class Operation:
    run: Action
    weight: int
    group: str | None


OPERATIONS: dict[str, Operation] = {}


def operation(weight: int, group: str | None = None) -> Callable[[Action], Action]:
    """Register an operation under its function's name. `weight` is its relative frequency.

    `--without GROUP` leaves out all operations of a group.
    """

    def register(action: Action) -> Action:
        OPERATIONS[action.__name__.replace("_", "-")] = Operation(action, weight, group)
        return action

    return register
