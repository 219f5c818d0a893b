"""The short seeded run."""

from .machine import run_rounds
from .operations import BACKUPS, MISTAKES
from .options import Options


def test_no_operation_loses_data(starling, seed, size):
    # In the gate, test_backups.py and test_mistakes.py run these operations.
    without = [BACKUPS, MISTAKES] if size == 1 else []
    options = Options(seed=Options.seed + seed - 1, steps=Options.steps * size, without=without)
    assert run_rounds(starling, options) == []
