"""The short seeded run."""

from .machine import run_rounds
from .operations import BACKUPS, CHECKPOINTS, MISTAKES
from .options import Options


def test_no_operation_loses_data(starling, seed, size):
    # In the gate, the other files of this suite run these operations.
    without = [BACKUPS, CHECKPOINTS, MISTAKES] if size == 1 else []
    options = Options(seed=Options.seed + seed - 1, steps=Options.steps * size, without=without)
    assert run_rounds(starling, options) == []
